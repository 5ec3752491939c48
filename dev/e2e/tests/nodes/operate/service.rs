//! Commands on a host where the packaged service runs.

use std::fs;
use std::process::Command;

use common::SOON;
use serde_json::Value;
use testkit::eventually;

use crate::operate::cli::{err, out, rhio};
use crate::operate::effective_config::setting;
use crate::operate::secure::secured;

#[tokio::test]
async fn commands_find_the_service_and_its_relative_paths() {
    let mut a = secured(None).await;
    a.start().await;
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let dir = root.join("var/lib/rhio");
    fs::create_dir_all(root.join("etc/rhio")).unwrap();
    fs::create_dir_all(root.join("var/lib")).unwrap();
    std::os::unix::fs::symlink(a.rhio.folder(), &dir).unwrap();
    let relative =
        fs::read_to_string(a.rhio.config_path()).unwrap().replace(&format!("{}/", a.rhio.folder().display()), "");
    fs::write(root.join("etc/rhio/config.yaml"), relative).unwrap();

    eventually!(SOON, "the status", rhio(root, &["status"]).status.success());
    assert_eq!(out(&rhio(root, &["id"])), a.rhio.public_key());
    assert!(rhio(root, &["peers", "--nats"]).status.success());
    let json = |arguments: &[&str]| serde_json::from_slice::<Value>(&rhio(root, arguments).stdout).unwrap();
    let shown = json(&["config", "--json"]);
    assert_eq!(setting(&shown, "api.token_file")[0], dir.join("token").to_str().unwrap());
    assert_eq!(setting(&shown, "blobs_dir")[0], dir.join("blobs").to_str().unwrap());
    let assert_ports = |options: &[&str], result: &str, detail: &str| {
        let findings = json(&[&["check", "--json"], options].concat());
        for check in ["udp_port", "http_port"] {
            let finding = findings.as_array().unwrap().iter().find(|finding| finding["check"] == check).unwrap();
            let text = finding.to_string();
            assert!(finding["result"] == result && text.contains(detail) && !text.contains("stop"), "{text}");
        }
    };
    assert_ports(&[], "ok", "this node");

    // An address never gets the service's token.
    for verb in ["status", "receipts"] {
        assert!(err(&rhio(root, &[verb, "--url", &a.rhio.http_url()])).contains("--token-file"));
    }
    // A key in the working directory is another node's.
    let other = out(&rhio(root, &["keygen"]));
    assert!(other.len() == 64 && other == out(&rhio(root, &["id"])));
    let file = a.rhio.config_path().display().to_string();
    assert_ports(&["-c", &file, "-k", "private-key.txt"], "fail", &a.rhio.public_key());
    assert_ports(&["-c", &file, "-k", "etc"], "warn", "sudo");
    a.rhio.finish().await;
}

/// The install guide's steps, with user 999 as `rhio`. The processes end with the PID namespace.
const INSTALL: &str = r#"
ip link set lo up
mount -t tmpfs tmpfs /dev/shm
touch /dev/shm/rhio
mount --bind "$0" /dev/shm/rhio
"$1" --jetstream --addr 127.0.0.1 --store_dir /dev/shm/nats >/dev/null 2>&1 &
mount -t tmpfs -o mode=755 tmpfs /etc
mount -t tmpfs -o mode=755 tmpfs /var/lib
echo 127.0.0.1 localhost >/etc/hosts
install -d -o 999 -g 999 -m 750 /etc/rhio /var/lib/rhio
as() { setpriv --reuid "$1" --regid "$1" --clear-groups /dev/shm/rhio "${@:2}"; }
cd /
as 999 -c /etc/rhio/config.yaml init --name berlin --secure
(cd /var/lib/rhio; as 999 --config /etc/rhio/config.yaml) &
until as 0 status; do sleep 0.2; done
for user in 0 999; do
    as $user check
    as $user peers --nats
    as $user config | grep '"/var/lib/rhio/blobs"'
done
for command in status check config id peers; do
    if output=$(as 1000 $command 2>&1); then exit 1; fi
    grep '/etc/rhio/config.yaml.*sudo' <<<"$output"
done
# A second daemon does not take the service's key, so it generates one before it finds the ports in use.
cd /dev/shm
as 0 &
until [ -s private-key.txt ]; do sleep 0.2; done
"#;

#[test]
#[ignore = "needs root, unshare and ip: make test-extra"]
fn an_installed_service_is_found_with_sudo_and_other_users_get_a_hint() {
    let mut command = Command::new("timeout");
    command.args("--signal=KILL 90 unshare --mount --net --pid --mount-proc --kill-child bash -euxc".split(' '));
    command.arg(INSTALL).arg(common::built_rhio()).arg(testkit::find_nats_server().unwrap());
    let output = command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").output().unwrap();
    assert!(output.status.success(), "{}\n{}", out(&output), err(&output));
}
