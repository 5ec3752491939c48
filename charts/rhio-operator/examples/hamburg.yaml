# A site that publishes a stream and a bucket to lisbon.yaml. Replace the public key and the endpoints.
#
# It needs the stream `energy`, the bucket `reports` and three Secrets:
#
#   rhio-operator create-private-key-secret --name rhio-key | kubectl create -f -
#   rhio-operator create-nats-secret --name rhio-nats -u USER -p PASSWORD | kubectl create -f -
#   rhio-operator create-s3-secret --name rhio-s3 -a ACCESS_KEY -s SECRET_KEY | kubectl create -f -
apiVersion: rhio.hiro.io/v1
kind: RhioService
metadata:
  name: rhio
spec:
  # Without `image`, the pods run the chart's daemonImage.
  clusterConfig:
    # A LoadBalancer Service, which the other site dials.
    listenerClass: external-stable
  replicas: 2
  configuration:
    name: hamburg
    networkId: example
    privateKeySecret: rhio-key
    nodes:
      - name: lisbon
        # At that site: kubectl get rhioservice rhio -o jsonpath='{.status.publicKey}'
        publicKey: LISBON_PUBLIC_KEY
        endpoints: []
    nats:
      endpoint: nats://nats:4222
      credentialsSecret: rhio-nats
    s3:
      endpoint: http://s3:7070
      region: us-east-1
      credentialsSecret: rhio-s3
---
apiVersion: rhio.hiro.io/v1
kind: ReplicatedMessageStream
metadata:
  name: energy
spec:
  streamName: energy
  subjects: ["energy.>"]
  allow: [lisbon]
---
apiVersion: rhio.hiro.io/v1
kind: ReplicatedObjectStore
metadata:
  name: reports
spec:
  buckets: [reports]
  allow: [lisbon]
