# values.yaml, which templates cannot read. `helm upgrade --reuse-values` from an older chart needs it.
# `make chart` fails if the two differ.
config:
  bind_port: 9102
  http_bind_port: 3000
  nats: {endpoint: 'nats:4222'}
restart: {onEveryChange: false}
hooks:
  checkConfig: true
  podLabels: {}
  podAnnotations: {}
replicaCount: 1
claimAccessMode: ReadWriteOnce
strategy: {}
lostNodeTolerationSeconds: 10
privateKey: {existingSecret: '', key: private-key}
api: {existingSecret: '', key: token, requireToken: false, tls: {existingSecret: '', caKey: ca.crt}}
nats:
  auth:
    existingSecret: ''
    method: userPassword
    keys: {username: username, password: password, token: token, nkey: nkey, credsFile: user.creds}
  leaf: {existingSecret: '', key: endpoint}
  tls:
    existingSecret: ''
    keys: {ca: ca.crt, cert: '', key: ''}
s3:
  auth:
    existingSecret: ''
    keys: {accessKey: access_key, secretKey: secret_key, sessionToken: ''}
  tls:
    existingSecret: ''
    keys: {ca: ca.crt}
image: {repository: '', tag: '', digest: '', pullPolicy: IfNotPresent}
imagePullSecrets: []
nameOverride: ''
fullnameOverride: ''
commonLabels: {}
service:
  type: ClusterIP
  port: 9102
  nodePort: null
  annotations: {}
  labels: {}
  clusterIP: ''
  loadBalancerIP: ''
  loadBalancerClass: ''
  loadBalancerSourceRanges: []
  externalTrafficPolicy: ''
  ipFamilyPolicy: ''
  ipFamilies: []
  publishNotReadyAddresses: true
httpService:
  port: 3000
  annotations: {}
  labels: {}
  publishNotReadyAddresses: null
s3Gateway:
  existingSecret: ''
  keys: {accessKey: access_key, secretKey: secret_key}
  service: {port: 9300, annotations: {}, labels: {}}
networkPolicy:
  enabled: false
  peersFrom: []
  peersTo: []
  peerPorts: []
  httpFrom:
  - podSelector: {}
  s3GatewayFrom:
  - podSelector: {}
  dnsTo: []
  natsTo:
  - namespaceSelector: {}
    podSelector:
      matchLabels: {app.kubernetes.io/name: nats}
  natsPorts: []
  s3To: []
  s3Ports: []
  extraIngress: []
  extraEgress: []
blobs: {existingClaim: '', sizeLimit: 2Gi}
tmp: {sizeLimit: 64Mi}
resources:
  requests: {cpu: 100m, memory: 64Mi}
  limits: {memory: 512Mi}
startupProbe:
  httpGet: {path: /livez, port: http}
  periodSeconds: 1
  timeoutSeconds: 2
  failureThreshold: 60
livenessProbe:
  httpGet: {path: /livez, port: http}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: http}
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
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
serviceAccount:
  create: true
  name: ''
  annotations: {}
extraArgs: []
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
extraContainers: []
deploymentAnnotations: {}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ''
runtimeClassName: ''
hostAliases: []
dnsPolicy: ''
dnsConfig: {}
revisionHistoryLimit: 3
podDisruptionBudget: {enabled: null, maxUnavailable: 1, minAvailable: null, unhealthyPodEvictionPolicy: AlwaysAllow}
relay:
  enabled: false
  nodes: []
  tls:
    existingSecret: ''
    keys: {cert: tls.crt, key: tls.key}
  urls: []
  allowUnboundLogin: false
  admitInvited: false
  maxRate: ''
  maxConnections: 1024
  service:
    type: ClusterIP
    port: 443
    annotations: {}
    addressPort: true
  resources:
    requests: {cpu: 50m, memory: 32Mi}
    limits: {memory: 512Mi}
serviceMonitor:
  enabled: false
  namespace: ''
  labels: {}
  annotations: {}
  interval: 30s
  scrapeTimeout: ''
  relabelings: []
  metricRelabelings: []
  tlsConfig: {}
prometheusRule:
  enabled: false
  namespace: ''
  labels: {}
  annotations: {}
  alertLabels: {}
  disabled: []
  runbookUrl: https://github.com/rhio/rhio/blob/main/docs/operations/alerts.md
  selector: ''
  lagSeconds: 300
  extraRules: []
grafanaDashboard:
  enabled: false
  namespace: ''
  labels: {grafana_dashboard: '1'}
  annotations: {}
test: {enabled: true}
fromOriginal: false
