# A site as the original rhio's chart describes it.
secretKey: "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
nodeSelector: null
services:
  type: NodePort
  network: { port: 9200, nodePort: 31001 }
configuration:
  bind_port: 9200
  private_key_path: private-key.txt
  nats:
    endpoint: "nats.messaging:4222"
    credentials: { username: rhio, password: nats-s3cret, token: null, nkey: null }
  s3:
    endpoint: "http://minio:9000"
    region: eu-central-1
    credentials: { access_key: rhio, secret_key: s3-s3cret, security_token: null, expiration: null }
  nodes:
    - { public_key: "7d59c5623dd40a74aa4d5a32ac645d3b3f95daeae4c22be25476dd6a486f7382", endpoints: ["rhio.example.org:9102"] }
  publish:
    s3_buckets: [out]
    nats_subjects: [{ subject: "energy.*", stream: energy }]
  subscribe:
    s3_buckets: null
    nats_subjects:
      - { subject: "weather.*", stream: weather, public_key: "7d59c5623dd40a74aa4d5a32ac645d3b3f95daeae4c22be25476dd6a486f7382" }
