# A site that subscribes to hamburg.yaml. Replace the public key and the endpoints.
#
# It needs the stream `energy`, the bucket `reports` and three Secrets of its own, created as for hamburg.yaml.
apiVersion: rhio.hiro.io/v1
kind: RhioService
metadata:
  name: rhio
spec:
  clusterConfig:
    # This site dials the other, so it needs no address outside its cluster.
    listenerClass: cluster-internal
  configuration:
    name: lisbon
    networkId: example
    privateKeySecret: rhio-key
    nodes:
      - name: hamburg
        # At that site: kubectl get rhioservice rhio -o jsonpath='{.status.publicKey}'
        publicKey: HAMBURG_PUBLIC_KEY
        endpoints: ["rhio.hamburg.example.org:9102"]
    nats:
      endpoint: nats://nats:4222
      credentialsSecret: rhio-nats
    s3:
      endpoint: http://s3:7070
      region: us-east-1
      credentialsSecret: rhio-s3
---
apiVersion: rhio.hiro.io/v1
kind: ReplicatedMessageStreamSubscription
metadata:
  name: energy
spec:
  node: hamburg
  subscriptions:
    - subject: "energy.>"
      stream: energy
---
apiVersion: rhio.hiro.io/v1
kind: ReplicatedObjectStoreSubscription
metadata:
  name: reports
spec:
  node: hamburg
  buckets:
    - remoteBucket: reports
      localBucket: reports
