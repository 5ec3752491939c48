# expected: /config/subscribe/nats_subjects/0/start
config:
  subscribe:
    nats_subjects:
      - { subject: "a.>", stream: a, node: hamburg, start: yesterday }
