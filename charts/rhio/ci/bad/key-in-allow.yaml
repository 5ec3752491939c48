# expected: /config/publish/nats_subjects/0/allow/0
config:
  publish:
    nats_subjects:
      - { subject: "a.>", stream: a, allow: ["d04ab232742bb4ab3a1368bd4615e4e6"] }
