# A hub with only patterns. It is ready before any stream, bucket or edge exists.
config:
  s3: { endpoint: "http://minio:9000" }
  publish:
    streams: ["KV_*", { match: "orders-*", exclude: [orders-test], consumers: ["*"] }]
    s3_buckets: ["cam-*"]
  subscribe:
    streams:
      - { name: all, node: "edge-*", match: "*", max_streams: 50, create: { max_age: 30d } }
    nats_subjects:
      - { node: "edge-*", subject: "energy.>", local_subject: "edge.{node}.energy.>", stream: edges, create: true }
    s3_buckets:
      - { node: "edge-*", remote_bucket: "scans-*", local_bucket: "{bucket}", local_prefix: "{node}/", create: true }
