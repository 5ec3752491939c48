"""Process 1 of the lab: starts Kubernetes, keeps DNS current and reaps orphans. Every pod ends with it."""

import json
import os
import secrets
import signal
import ssl
import subprocess
import time
import urllib.request
from pathlib import Path
from typing import Any, NoReturn

from . import dns, network
from .commands import Failure, run, wait_for
from .isolation import isolate
from .layout import (
    API_SERVER,
    API_SERVICE_ADDRESS,
    AUDIT_LOG,
    CONTAINERD_SOCKET,
    CONTEXT,
    NODE_ADDRESS,
    PAUSE_IMAGE,
    POD_RANGE,
    SERVICE_RANGE,
    Layout,
)


class Node:
    def __init__(self, layout: Layout) -> None:
        self.layout = layout
        self.token = secrets.token_hex(16)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, program: str, arguments: str) -> None:
        with open(f"/var/log/{program}.log", "ab") as log:
            command = [program, *arguments.split()]
            self.processes[program] = subprocess.Popen(command, cwd=self.layout.folder, stdout=log, stderr=log)

    def get(self, path: str) -> bytes:
        for program, process in self.processes.items():
            if process.poll() is not None:
                raise SystemExit(f"{program} exited with status {process.returncode}")
        request = urllib.request.Request(API_SERVER + path, headers={"Authorization": f"Bearer {self.token}"})
        tls = ssl.create_default_context(cafile=self.layout.folder / "ca.crt")
        with urllib.request.urlopen(request, timeout=10, context=tls) as response:
            return bytes(response.read())

    def get_json(self, path: str) -> Any:
        return json.loads(self.get(path))

    def write_credentials(self) -> None:
        """One certificate and one token serve all components: nothing outside the lab can reach them."""
        folder = self.layout.folder
        certificate = folder / "ca.crt"
        create = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30"]
        usage = ["-addext", "keyUsage=critical,keyCertSign"]
        run(*create, *usage, "-subj", "/CN=lab CA", "-keyout", folder / "ca.key", "-out", certificate)
        # rustls refuses a CA certificate as a server's own.
        names = f"IP:{NODE_ADDRESS},IP:{API_SERVICE_ADDRESS},DNS:kubernetes.default.svc"
        extensions = ["-addext", f"subjectAltName={names}", "-addext", "basicConstraints=critical,CA:FALSE"]
        signer = ["-CA", certificate, "-CAkey", folder / "ca.key"]
        run(
            *create, *extensions, *signer, "-subj", "/CN=lab", "-keyout", folder / "lab.key", "-out", folder / "lab.crt"
        )
        self.layout.write("tokens.csv", f"{self.token},admin,admin,system:masters\n")
        kubeconfig = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": CONTEXT,
            "clusters": [{"name": "lab", "cluster": {"server": API_SERVER, "certificate-authority": str(certificate)}}],
            "users": [{"name": "lab", "user": {"token": self.token}}],
            "contexts": [{"name": CONTEXT, "context": {"cluster": "lab", "user": "lab"}}],
        }
        self.layout.write("kubeconfig", kubeconfig).chmod(0o600)

    def start_control_plane(self) -> None:
        self.start("etcd", "--data-dir=/run/etcd")
        # Only pods use service accounts here, so the audit log holds their requests and no others.
        rule = {"level": "Metadata", "userGroups": ["system:serviceaccounts"], "omitStages": ["RequestReceived"]}
        self.layout.write("audit.json", {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [rule]})
        # Without a default route, each component must be told its address.
        self.start(
            "kube-apiserver",
            f"""--etcd-servers=http://127.0.0.1:2379 --advertise-address={NODE_ADDRESS} --bind-address={NODE_ADDRESS}
            --service-cluster-ip-range={SERVICE_RANGE} --tls-cert-file=lab.crt --tls-private-key-file=lab.key
            --token-auth-file=tokens.csv --authorization-mode=RBAC --kubelet-preferred-address-types=InternalIP
            --service-account-issuer=lab --service-account-key-file=lab.key
            --service-account-signing-key-file=lab.key --audit-policy-file=audit.json --audit-log-path={AUDIT_LOG}
            --enable-admission-plugins=OwnerReferencesPermissionEnforcement""",
        )
        wait_for("the API server", lambda: self.get("/readyz"))
        common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
        self.start("kube-scheduler", common)
        self.start(
            "kube-controller-manager",
            f"""{common} --root-ca-file=ca.crt --service-account-private-key-file=lab.key
            --flex-volume-plugin-dir=/var/lib/volume-plugins""",
        )

    def start_containerd(self) -> None:
        # Without CAP_SYS_RESOURCE no process may lower its OOM score, and every sandbox would fail to start.
        self.layout.write(
            "containerd.toml",
            f"""version = 2
            root = "/var/lib/containerd"
            state = "/run/containerd"
            disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
            [grpc]
            address = "{CONTAINERD_SOCKET}"
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{PAUSE_IMAGE}"
            restrict_oom_score_adj = true
            disable_apparmor = true
            [plugins."io.containerd.grpc.v1.cri".cni]
            bin_dir = "{network.PLUGINS}"
            conf_dir = "{network.CONFIGURATION}"
            """,
        )
        self.start("containerd", "--config=containerd.toml")

    def start_worker(self) -> None:
        wait_for("containerd", CONTAINERD_SOCKET.exists)
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{CONTAINERD_SOCKET}",
            "volumePluginDir": "/var/lib/volume-plugins",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [NODE_ADDRESS],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "cgroupDriver": "cgroupfs",
            "failCgroupV1": False,
            "failSwapOn": False,
            "enforceNodeAllocatable": ["none"],
            "protectKernelDefaults": True,
            "oomScoreAdj": 0,
            # A full disk must not evict pods or delete images, which could not be pulled again.
            "evictionHard": {"memory.available": "1Mi"},
            "imageGCHighThresholdPercent": 100,
        }
        self.layout.write("kubelet.json", kubelet)
        self.start("kubelet", f"--config=kubelet.json --kubeconfig=kubeconfig --node-ip={NODE_ADDRESS}")
        # The zeros keep kube-proxy from changing the machine's conntrack settings.
        self.start(
            "kube-proxy",
            f"""--kubeconfig=kubeconfig --proxy-mode=iptables --cluster-cidr={POD_RANGE} --masquerade-all
            --oom-score-adj=0 --conntrack-max-per-core=0
            --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0""",
        )
        wait_for("the node", lambda: not self.get_json("/api/v1/nodes/lab")["spec"].get("taints"))
        wait_for("the controllers", lambda: self.get("/api/v1/namespaces/default/serviceaccounts/default"))

    def serve_dns(self) -> NoReturn:
        hosts = self.layout.write("var/lib/hosts", "")
        self.start(
            "dnsmasq",
            f"""--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --local-ttl=5
            --addn-hosts=/var/lib/hosts --listen-address={NODE_ADDRESS} --bind-interfaces""",
        )
        wait_for("DNS", lambda: "started" in Path("/var/log/dnsmasq.log").read_text(), interval=0.1)
        self.layout.write("ready", "")
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        while True:
            try:
                lines = "".join(dns.host_lines(self.get_json))
                if lines != hosts.read_text():
                    hosts.write_text(lines)
                    self.processes["dnsmasq"].send_signal(signal.SIGHUP)
            except OSError as error:
                print(f"could not update DNS: {error}", flush=True)
            time.sleep(1)


def serve(layout: Layout) -> NoReturn:
    if os.getpid() != 1:
        raise Failure("only `lab up` starts the node")
    isolate(layout)
    network.set_up(layout)
    node = Node(layout)
    node.write_credentials()
    node.start_containerd()
    node.start_control_plane()
    node.start_worker()
    node.serve_dns()
