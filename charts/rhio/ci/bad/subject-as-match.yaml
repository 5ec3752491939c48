# expected: /config/publish/streams/0/match
config:
  publish:
    streams: [{ match: "orders.>" }]
