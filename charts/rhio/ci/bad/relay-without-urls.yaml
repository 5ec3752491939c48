# expected: relay.urls is required
relay:
  enabled: true
  nodes: [ea4a6c63e29c520abef5507b132ec5f9954776aebebe7b92421eea691446d22c]
