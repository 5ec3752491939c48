apiVersion: v2
name: rhio
description: Replicates NATS JetStream subjects and S3 buckets between clusters, peer to peer and verified
type: application
# The chart and the program have the same version.
version: 0.7.0
appVersion: "0.7.0"
kubeVersion: ">=1.25.0-0"
keywords:
  - nats
  - jetstream
  - s3
  - replication
  - peer-to-peer
maintainers:
  - name: The rhio authors
annotations:
  artifacthub.io/category: streaming-messaging
  artifacthub.io/license: MIT
  artifacthub.io/operator: "false"
  artifacthub.io/prerelease: "false"
