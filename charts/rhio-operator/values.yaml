# README.md documents every value. values.schema.json rejects unknown values.

# rhio's image, which also holds the operator.
image:
  # Required.
  repository: ""
  # Empty: the chart's appVersion.
  tag: ""
  # Takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # For the operator's pod. A RhioService names its own in spec.image.pullSecrets.
  pullSecrets: []

# The image of each RhioService that names none, or names the original rhio's. Empty: the operator's image, so an upgrade
# of the operator also upgrades those services.
daemonImage: ""

# Serve only this namespace, with a Role and nothing cluster-scoped. Empty: all namespaces.
watchNamespace: ""

# error, warn, info or debug. Empty: info.
logLevel: ""

rbac:
  # Create the operator's role and its binding.
  create: true
  # Add the five kinds to Kubernetes' roles view, edit and admin. Does not apply with watchNamespace.
  aggregate: true

serviceAccount:
  create: true
  # Empty: <full name>-serviceaccount.
  name: ""
  annotations: {}

nameOverride: ""
fullnameOverride: ""

# Labels of every object. They are part of the Deployment's selector, so they cannot change after the installation.
# The default is that of the original rhio's chart, whose releases can therefore be upgraded.
labels:
  stackable.tech/vendor: Hiro

podLabels: {}
podAnnotations: {}

# These two satisfy the Pod Security Standard `restricted`.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

resources:
  requests:
    cpu: 20m
    memory: 64Mi
  limits:
    cpu: "1"
    memory: 128Mi

priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
