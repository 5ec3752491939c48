# Flux's helm-controller runs Helm, hooks included.
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata:
  name: rhio
  namespace: messaging
spec:
  interval: 10m
  releaseName: rhio
  chart:
    spec:
      chart: ./charts/rhio
      reconcileStrategy: Revision
      sourceRef: { kind: GitRepository, name: rhio }
  values:
    image: { repository: registry.example.org/rhio, tag: 0.7.0 }
    replicaCount: 2
    config:
      publish:
        nats_subjects:
          - { subject: "meters.>", stream: meters }
---
apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata:
  name: rhio
  namespace: messaging
spec:
  interval: 10m
  url: https://git.example.org/rhio.git
  ref: { branch: main }
