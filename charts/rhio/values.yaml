# README.md documents every value. values.schema.json rejects unknown values.

# ---- rhio's configuration ---------------------------------------------------------------------------------------------

# The contents of config.yaml, rendered into a ConfigMap. See config.example.yaml in the rhio repository for the keys.
# Changes are reloaded live. Only the ports, bind addresses, network_id, log_format, api.tls, and network.relays,
# relay_ca, compression, proxy and metered replace the pods.
#
# The chart manages private_key_path and blobs_dir: see privateKey and blobs. Credentials and api.token are stored in a
# Secret, never in the ConfigMap. Prefer an existing Secret: see nats.auth, s3.auth, s3Gateway and api.
config:
  bind_port: 9102
  http_bind_port: 3000
  nats:
    # The Service of the official NATS chart, installed as release "nats" in the same namespace.
    endpoint: "nats:4222"
  # publish:
  #   nats_subjects:
  #     - { subject: "energy.>", stream: "energy" }
  #   # Whole streams, KV buckets and object stores, including those that are added later.
  #   streams: ["KV_*", { match: "logs-*", exclude: ["logs-test"] }]
  # subscribe:
  #   streams:
  #     - { match: "KV_*", node: "hamburg" }
  #   nats_subjects:
  #     - { subject: "energy.>", stream: "energy", node: "hamburg" }
  #     # Every peer whose name matches.
  #     - { subject: "meters.>", local_subject: "edge.{node}.meters.>", stream: "edges", node: "edge-*", create: true }
  #     # A standby: creates the stream, and follows the consumers that the publication lists under "consumers".
  #     - { subject: "orders.>", stream: "ORDERS", node: "hamburg", create: true, consumers: ["*"] }
  #     # A work queue. If it has other writers, set deduplicate instead of exclusive.
  #     - { subject: "jobs.>", stream: "JOBS", node: "hamburg", exclusive: true }
  # collections:
  #   - { name: "users", members: ["hamburg"], resolve: { visits: "counter" } }

restart:
  # Restart rhio on every config change, even if it could be reloaded.
  onEveryChange: false

hooks:
  # Before an installation or upgrade, check the new configuration with the new image.
  checkConfig: true
  # For the pods that check the configuration, create the key and run `helm test`.
  podLabels: {}
  podAnnotations: {}

# ---- Availability -----------------------------------------------------------------------------------------------------

# One replica is the leader and the others are standbys. More replicas add no throughput.
replicaCount: 1

# The access mode of blobs.existingClaim and the claims in extraVolumes. With ReadWriteOnce, a pod that mounts a claim is the
# only replica and stops before its replacement starts. Set ReadWriteMany if several machines can mount all of them.
claimAccessMode: ReadWriteOnce

# The Deployment's strategy. Empty: RollingUpdate with maxSurge 1 and maxUnavailable 0, or Recreate with a ReadWriteOnce claim.
strategy: {}

# How long a pod stays on a machine that is not ready or unreachable. Does not apply with a ReadWriteOnce claim.
lostNodeTolerationSeconds: 10

# ---- Secrets ----------------------------------------------------------------------------------------------------------

# The node's identity: 64 hex digits.
privateKey:
  # An existing Secret. Empty: a Job creates one in the cluster if it is missing.
  existingSecret: ""
  # The key in the Secret.
  key: private-key

# The API's bearer token. Everything but probes and /metrics needs it; config.api.require_token: false opens reads and NATS commands.
api:
  # An existing Secret. Empty: use config.api, or else have a hook create the Secret <name>-api-token.
  existingSecret: ""
  # The key in the Secret.
  key: token
  # Require the token for imports and collections over NATS too.
  requireToken: false
  tls:
    # An existing kubernetes.io/tls Secret for <name>-http.<namespace>.svc. Empty: use config.api.tls, or plain HTTP.
    existingSecret: ""
    # The key in the Secret with the CA, for the ServiceMonitor and `helm test`. Empty: the system's CAs.
    caKey: ca.crt

nats:
  auth:
    # An existing Secret with the credentials for the method. Empty: use config.nats.credentials.
    existingSecret: ""
    # userPassword, token, nkey or credsFile
    method: userPassword
    # The keys in the Secret.
    keys:
      username: username
      password: password
      token: token
      nkey: nkey
      credsFile: user.creds
  leaf:
    # An existing Secret, if the leaf node port has a user of its own. It holds config.nats.leaf_endpoint with that login,
    # such as nats://rhio-leaf:PASSWORD@nats:7422. Empty: the port gets the credentials above.
    existingSecret: ""
    # The key in the Secret.
    key: endpoint
  tls:
    # An existing Secret with the server's CA certificate and, if NATS requires one, a client certificate.
    existingSecret: ""
    # The keys in the Secret. Empty: not used.
    keys:
      ca: ca.crt
      cert: ""
      key: ""

s3:
  auth:
    # An existing Secret. Empty: use config.s3.credentials.
    existingSecret: ""
    # The keys in the Secret. sessionToken is optional.
    keys:
      accessKey: access_key
      secretKey: secret_key
      sessionToken: ""
  tls:
    # An existing Secret with the server's CA certificate.
    existingSecret: ""
    keys:
      ca: ca.crt

# ---- Image ------------------------------------------------------------------------------------------------------------

image:
  # Required: there is no published image. Build one with `make image` and push it to your registry.
  repository: ""
  # Empty: the chart's appVersion.
  tag: ""
  # sha256:…; overrides the tag.
  digest: ""
  pullPolicy: IfNotPresent

imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""

# Labels for every object.
commonLabels: {}

# ---- Network ----------------------------------------------------------------------------------------------------------

# The UDP Service for peer connections.
service:
  # ClusterIP, NodePort or LoadBalancer
  type: ClusterIP
  port: 9102
  # For NodePort and LoadBalancer. Empty: Kubernetes picks one.
  nodePort: null
  annotations: {}
  labels: {}
  clusterIP: ""
  loadBalancerIP: ""
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  # Cluster or Local. Empty: Kubernetes' default.
  externalTrafficPolicy: ""
  ipFamilyPolicy: ""
  ipFamilies: []
  # Route to replicas that are not ready, so that one missing stream does not cut off all peers.
  publishNotReadyAddresses: true

# Health, metrics, status and the dashboard, inside the cluster.
httpService:
  port: 3000
  annotations: {}
  labels: {}
  # Route to replicas that are not ready. null: only with a single replica.
  publishNotReadyAddresses: null

# The read-only S3 endpoint, which config.s3_gateway turns on.
s3Gateway:
  # An existing Secret with the keys that clients sign with. Empty: use config.s3_gateway.credentials.
  existingSecret: ""
  # The keys in the Secret.
  keys:
    accessKey: access_key
    secretKey: secret_key
  # Its ClusterIP Service.
  service:
    port: 9300
    annotations: {}
    labels: {}

networkPolicy:
  enabled: false
  # Sources allowed to reach the UDP port. Empty: any.
  peersFrom: []
  # Allowed peer destinations. Empty: any.
  peersTo: []
  # Allowed peer UDP ports. Empty: any.
  peerPorts: []
  # Sources allowed to reach HTTP. Default: pods in this namespace. Add the Prometheus namespace.
  httpFrom:
    - podSelector: {}
  # Sources allowed to reach the S3 gateway. Default: pods in this namespace.
  s3GatewayFrom:
    - podSelector: {}
  # Allowed DNS destinations. Empty: any, on port 53.
  dnsTo: []
  # Allowed NATS destinations. Default: the pods of the official NATS chart, in any namespace.
  natsTo:
    - namespaceSelector: {}
      podSelector:
        matchLabels:
          app.kubernetes.io/name: nats
  # TCP ports of the NATS pods. Empty: those in config.nats.endpoint and config.nats.leaf_endpoint.
  natsPorts: []
  # Allowed S3 destinations. Empty: any.
  s3To: []
  # TCP ports of S3. Empty: the port in config.s3.endpoint.
  s3Ports: []
  # Additional NetworkPolicy rules.
  extraIngress: []
  extraEgress: []

# ---- Pod --------------------------------------------------------------------------------------------------------------

# Cache for the hash trees of objects over 16 KiB. A tree takes 0.4% of its object, and at least 4 KiB.
# The buckets' indexes take up to 10 GiB more, enough for ten million objects. config.index_max_size changes that.
blobs:
  # An existing PersistentVolumeClaim, which avoids rehashing objects after a restart. Empty: an emptyDir.
  # It also holds the indexes, unless claimAccessMode is ReadWriteMany. Otherwise they have an emptyDir of their own.
  existingClaim: ""
  # Size limit of the emptyDir. The cache uses up to 75% of it, unless config.blobs_max_size is set.
  sizeLimit: 2Gi

tmp:
  sizeLimit: 64Mi

resources:
  requests:
    cpu: 100m
    memory: 64Mi
  limits:
    memory: 512Mi

startupProbe:
  httpGet:
    path: /livez
    port: http
  periodSeconds: 1
  timeoutSeconds: 2
  failureThreshold: 60

livenessProbe:
  httpGet:
    path: /livez
    port: http
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6

readinessProbe:
  httpGet:
    path: /readyz
    port: http
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 3

terminationGracePeriodSeconds: 30

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: ["ALL"]

serviceAccount:
  create: true
  # Empty: derived from the release name; "default" if none is created.
  name: ""
  annotations: {}

# Arguments after `rhio -c /etc/rhio/config.yaml`.
extraArgs: []
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
# Containers that run before rhio.
initContainers: []
# Sidecar containers.
extraContainers: []

deploymentAnnotations: {}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# Without a podAntiAffinity here, replicas prefer different machines and zones.
affinity: {}
priorityClassName: ""
runtimeClassName: ""
hostAliases: []
dnsPolicy: ""
dnsConfig: {}
revisionHistoryLimit: 3

podDisruptionBudget:
  # null: with more than one replica.
  enabled: null
  # Set one of the two. A minAvailable as high as replicaCount blocks node drains.
  maxUnavailable: 1
  minAvailable: null
  # AlwaysAllow or IfHealthyBudget, for Kubernetes 1.27 and later. Empty: Kubernetes' default.
  unhealthyPodEvictionPolicy: AlwaysAllow

# ---- Relay ------------------------------------------------------------------------------------------------------------

# Runs `rhio relay` in a separate pod, for nodes that cannot connect directly. Each node lists it in network.relays.
relay:
  enabled: false
  # Public keys of the nodes allowed to use the relay, including this release's own.
  nodes: []
  tls:
    # An existing kubernetes.io/tls Secret, such as cert-manager creates. Empty: plain HTTP, for use behind an ingress.
    existingSecret: ""
    keys:
      cert: tls.crt
      key: tls.key
  # Every URL under which nodes list the relay. Behind an ingress, nodes bind their login to it.
  urls: []
  # Accept logins that another relay could have obtained from a node. Without this, the relay needs a certificate or urls.
  allowUnboundLogin: false
  # Also admit the nodes that one of relay.nodes has invited.
  admitInvited: false
  # Rate limit per node, such as 10Mbit/s. Empty: no limit.
  maxRate: ""
  maxConnections: 1024
  service:
    type: ClusterIP
    port: 443
    annotations: {}
    # Also expose UDP 7842 for public address discovery. Not every load balancer supports both TCP and UDP.
    addressPort: true
  resources:
    requests:
      cpu: 50m
      memory: 32Mi
    limits:
      memory: 512Mi

# ---- Monitoring -------------------------------------------------------------------------------------------------------

# Requires the Prometheus Operator CRDs.
serviceMonitor:
  enabled: false
  # Empty: the release's namespace.
  namespace: ""
  labels: {}
  annotations: {}
  # Empty: the Prometheus default.
  interval: 30s
  scrapeTimeout: ""
  relabelings: []
  metricRelabelings: []
  # With TLS, replaces the endpoint's tlsConfig. Empty: the CA of api.tls and the name of the HTTP Service.
  tlsConfig: {}

# Requires the Prometheus Operator CRDs.
prometheusRule:
  enabled: false
  # Empty: the release's namespace.
  namespace: ""
  labels: {}
  annotations: {}
  # Labels for every alert, in addition to severity.
  alertLabels: {}
  # Names of alerts to disable.
  disabled: []
  # Runbook base URL; each alert appends #<alert name in lower case>.
  runbookUrl: "https://github.com/rhio/rhio/blob/main/docs/operations/alerts.md"
  # Label selector for this release's series. Empty: namespace="…",service="…-http", as set by the ServiceMonitor.
  selector: ""
  # Lag threshold for RhioSubscriptionLagging.
  lagSeconds: 300
  # Rules to add to the group, as in a PrometheusRule.
  extraRules: []

# A ConfigMap that Grafana's sidecar finds by its label.
grafanaDashboard:
  enabled: false
  # Empty: the release's namespace.
  namespace: ""
  labels:
    grafana_dashboard: "1"
  annotations: {}

# ---- helm test --------------------------------------------------------------------------------------------------------

test:
  # A pod with rhio's own image that checks the node's readiness.
  enabled: true

# ---- The original rhio's chart ----------------------------------------------------------------------------------------

# Its values configuration, secretKey, services and serviceAccount.automount are accepted too: see README.md.

# Keep the selector, Service ports and key Secret of the original's chart. Needed only when none of its values is set and
# the chart is rendered without access to the cluster, as by Argo CD.
fromOriginal: false
