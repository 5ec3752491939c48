# The configuration and the Service of the sidecars in nats.yaml or nats-chart-values.yaml. They also need a key:
#
#   rhio keygen private-key
#   kubectl create secret generic rhio-private-key --from-file=private-key
apiVersion: v1
kind: ConfigMap
metadata:
  name: rhio
data:
  config.yaml: |
    ha: { enabled: true }
    private_key_path: /etc/rhio-key/private-key
    blobs_dir: /var/lib/rhio/blobs
    # Keep their sum below the volume's sizeLimit, or Kubernetes evicts the pod with its NATS server.
    blobs_max_size: 1536Mi
    index_max_size: 10Gi
    nats:
      # The Service, not localhost: a sidecar outlives its own server, and must still be able to release the lease.
      endpoint: "nats:4222"
      state: { replicas: 3 }
    network:
      # Where peers reach the Service below.
      addresses: ["rhio.messaging.svc:9102"]
    publish:
      nats_subjects:
        - { subject: "meters.>", stream: meters }
---
apiVersion: v1
kind: Service
metadata:
  name: rhio
spec:
  selector:
    app.kubernetes.io/instance: nats
    app.kubernetes.io/component: nats
  ports:
    - { name: quic, port: 9102, protocol: UDP }
