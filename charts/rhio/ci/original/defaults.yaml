# The default values of the original rhio's chart, version 0.3.3.
configuration:
  bind_port: 9102
  http_bind_port: 8080
  log_level: "=INFO"
  network_id: rhio-default-network-1
  nodes: []
  private_key_path: private-key.txt
  publish: { nats_subjects: [], s3_buckets: [] }
  subscribe: { nats_subjects: [], s3_buckets: [] }
fullnameOverride: ""
image: { pullPolicy: IfNotPresent, repository: "", tag: "" }
imagePullSecrets: []
livenessProbe:
  { httpGet: { path: /health, port: 8080, scheme: HTTP }, initialDelaySeconds: 5, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 3 }
nameOverride: ""
podAnnotations: {}
podLabels: {}
podSecurityContext: {}
readinessProbe:
  { httpGet: { path: /health, port: 8080, scheme: HTTP }, initialDelaySeconds: 5, periodSeconds: 10, timeoutSeconds: 5 }
replicaCount: 1
resources: {}
secretKey: ""
securityContext: {}
serviceAccount: { annotations: {}, automount: true, create: true, name: "" }
services: { type: ClusterIP, network: { port: 9102 }, health: { port: 8080 } }
tolerations: []
