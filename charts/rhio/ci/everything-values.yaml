# Everything that can be turned on.
fullnameOverride: replicator
commonLabels:
  team: data
config:
  name: berlin
  ha: { enabled: true }
  api: { token: "0123456789" }
  bind_port: 9200
  http_bind_port: 3100
  network_id: "12345"
  log_level: "rhio=DEBUG,iroh=INFO"
  log_format: json
  access: open
  forwarding: { enabled: true, valid_for: 12h }
  nats:
    endpoint: "nats-0.nats-headless:4222, nats-1.nats-headless:4222"
    leaf_endpoint: "nats-0.nats-headless:7422, nats-1.nats-headless:7422"
    state: { stream: RHIO, replicas: 1, storage: file }
    # Secrets in here go into a Secret that the chart makes.
    credentials:
      username: "rhio"
      password: "not: a 'plain' \"password\" {{ nor }} a template, 100 % \\ #"
  s3:
    endpoint: "http://seaweedfs:8333"
    region: eu-central-1
    poll_interval: 500ms
    settle: 1s
    style: path
    encryption: aws:kms
    kms_key_id: alias/rhio
    storage_class: STANDARD_IA
    part_size: 16MiB
    events: s3.events.>
    credentials:
      access_key: "0123456789"
      secret_key: "1e10"
      session_token: "token"
  s3_gateway:
    bind_port: 9301
    credentials: { access_key: "0123456789", secret_key: "gateway-key-0123456789abcdef" }
    buckets: { lake: hamburg/bucket-out-1 }
  import:
    dirs: ["/import"]
    bucket: bucket-out-1
  network:
    gossip: true
    discovery: true
    mdns: false
    addresses: ["rhio.example.org:9102"]
    relays: ["https://relay.example.org"]
    compression: always
    max_rate: 10Mbit/s
    rate_schedule:
      - { days: "mon-fri", from: "08:00", to: "18:00", time_zone: "Europe/Berlin", max_rate: 1Mbit/s }
    proxy: "http://proxy.example.org:3128"
    metered: true
  nodes:
    - name: hamburg
      public_key: "d04ab232742bb4ab3a1368bd4615e4e6d0224ab71a016baf8520a332c9778737"
      endpoints: ["rhio.example.org", "192.0.2.7:9102", "[2001:db8::1]:9103"]
  publish:
    s3_buckets:
      - bucket-out-1
      - bucket: bucket-out-2
        name: reports
        prefix: team/
        exclude: ["*.tmp"]
        allow: [hamburg]
    nats_subjects:
      - { subject: "workload.*.energy", stream: workload }
      - subject: "data.berlin.>"
        stream: data
        signatures: require
        allow: ["d04ab232742bb4ab3a1368bd4615e4e6d0224ab71a016baf8520a332c9778737"]
        max_direct: 3
  subscribe:
    s3_buckets:
      - remote_bucket: bucket-out-1
        local_bucket: bucket-in-1
        public_key: "d04ab232742bb4ab3a1368bd4615e4e6d0224ab71a016baf8520a332c9778737"
        deletes: follow
        prefix: team/a/
        local_prefix: hamburg/
        backup_prefix: .old/
        overwrites: hold
        exclusive: true
        commit_markers: []
        require: valid
        delta: false
    nats_subjects:
      - subject: "weather.>"
        stream: incoming
        public_key: "d04ab232742bb4ab3a1368bd4615e4e6d0224ab71a016baf8520a332c9778737"
        missing: skip
      - { name: meters, node: hamburg, subject: "m.>", stream: incoming, local_subject: "hamburg.m.>", start: new }
      - { node: hamburg, subject: "n.>", stream: incoming, start: 12345678901 }
      - { node: hamburg, subject: "o.>", stream: incoming, start: 2026-01-31T12:00:00Z }
      - { node: hamburg, subject: "jobs.>", stream: jobs, exclusive: true }
      - { node: hamburg, subject: "mail.>", stream: mail, deduplicate: true, strict_order: true }
      - { node: hamburg, subject: "orders.>", stream: orders, create: true, consumers: ["*"] }
      - { node: hamburg, subject: "audit.>", stream: audit, create: { num_replicas: 3, max_age: 30d, max_msgs: -1 } }
  collections:
    - name: users
      members: [hamburg]
      former_members: []
      schema: { type: object, properties: { visits: { type: integer, maximum: 10000000 } } }
      resolve: { visits: sum, tags: union }
  validation: { voters: [hamburg], subject: datasets.validate, timeout: 1m }
replicaCount: 3
claimAccessMode: ReadWriteMany
strategy:
  rollingUpdate: { maxSurge: 0, maxUnavailable: 1 }
lostNodeTolerationSeconds: 0
hooks:
  podLabels: { example.org/i: "9" }
  podAnnotations: { example.org/j: "10" }
restart:
  onEveryChange: true
image:
  repository: registry.example.org/rhio
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
  pullPolicy: Always
imagePullSecrets:
  - name: registry
service:
  annotations: { example.org/a: "1" }
  labels: { example.org/b: "2" }
  ipFamilyPolicy: PreferDualStack
  ipFamilies: [IPv4, IPv6]
httpService:
  port: 80
  annotations: { example.org/c: "3" }
  labels: { example.org/d: "4" }
s3Gateway:
  service:
    port: 80
    annotations: { example.org/k: "11" }
    labels: { example.org/l: "12" }
networkPolicy:
  enabled: true
  peersFrom:
    - ipBlock: { cidr: 192.0.2.0/24 }
  peersTo:
    - ipBlock: { cidr: 192.0.2.0/24 }
  peerPorts: [9102, 9103]
  httpFrom:
    - podSelector: {}
    - namespaceSelector:
        matchLabels: { kubernetes.io/metadata.name: monitoring }
  s3GatewayFrom: []
  dnsTo:
    - namespaceSelector: {}
      podSelector:
        matchLabels: { k8s-app: kube-dns }
  natsPorts: [4222]
  s3To:
    - podSelector:
        matchLabels: { app.kubernetes.io/name: seaweedfs }
  s3Ports: [8333]
  extraIngress:
    - from:
        - podSelector: {}
  extraEgress:
    - to:
        - ipBlock: { cidr: 198.51.100.0/24 }
blobs:
  existingClaim: rhio-blobs
serviceAccount:
  name: replicator
  annotations: { example.org/role: rhio }
extraArgs: ["--log-level", "DEBUG"]
extraEnv:
  - name: RUST_BACKTRACE
    value: "1"
  - name: NODE_NAME
    valueFrom:
      fieldRef:
        fieldPath: spec.nodeName
extraEnvFrom:
  - configMapRef:
      name: rhio-extra
      optional: true
extraVolumes:
  - name: import
    persistentVolumeClaim:
      claimName: import
extraVolumeMounts:
  - name: import
    mountPath: /import
    readOnly: true
initContainers:
  - name: wait
    image: registry.example.org/wait:1
    command: ["/wait"]
extraContainers:
  - name: beside
    image: registry.example.org/beside:1
deploymentAnnotations: { reloader.example.org/auto: "true" }
podAnnotations: { example.org/e: "5" }
podLabels: { example.org/f: "6" }
nodeSelector: { kubernetes.io/os: linux }
tolerations:
  - key: edge
    operator: Exists
    effect: NoSchedule
affinity:
  podAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 1
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: { app.kubernetes.io/name: nats }
priorityClassName: important
runtimeClassName: gvisor
hostAliases:
  - ip: 192.0.2.7
    hostnames: [rhio.example.org]
dnsPolicy: ClusterFirst
dnsConfig:
  options:
    - name: ndots
      value: "2"
podDisruptionBudget:
  enabled: true
  maxUnavailable: null
  minAvailable: 1
serviceMonitor:
  enabled: true
  namespace: monitoring
  labels: { release: prometheus }
  annotations: { example.org/g: "7" }
  interval: 15s
  scrapeTimeout: 10s
  relabelings:
    - targetLabel: cluster
      replacement: a
  metricRelabelings:
    - sourceLabels: [__name__]
      regex: rhio_process_open_fds
      action: drop
prometheusRule:
  enabled: true
  namespace: monitoring
  labels: { release: prometheus }
  annotations: { example.org/h: "8" }
  alertLabels: { team: data }
  disabled: [RhioRestarting]
  runbookUrl: https://runbooks.example.org/rhio
  lagSeconds: 60
  extraRules:
    - record: rhio:subscription_lag_seconds:max
      expr: max(rhio_subscription_lag_seconds)
grafanaDashboard:
  enabled: true
  namespace: monitoring
  annotations: { grafana_folder: rhio }
