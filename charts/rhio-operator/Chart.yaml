apiVersion: v2
name: rhio-operator
description: Runs rhio from custom resources that declare which NATS subjects and S3 buckets to replicate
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
  - operator
maintainers:
  - name: The rhio authors
annotations:
  artifacthub.io/category: streaming-messaging
  artifacthub.io/license: MIT
  artifacthub.io/operator: "true"
  artifacthub.io/prerelease: "false"
