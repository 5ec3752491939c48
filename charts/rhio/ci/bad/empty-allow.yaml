# expected: /config/publish/nats_subjects/0/allow
config:
  publish:
    nats_subjects:
      - subject: "a.>"
        stream: a
        allow:
