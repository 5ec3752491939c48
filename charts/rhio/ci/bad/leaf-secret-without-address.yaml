# expected: needs config.nats.leaf_endpoint
nats:
  leaf:
    existingSecret: leaf
