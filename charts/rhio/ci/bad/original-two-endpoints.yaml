# expected: configuration.nats.endpoint and config.nats.endpoint are both set
configuration: { nats: { endpoint: "old:4222" } }
config: { nats: { endpoint: "new:4222" } }
