relay:
  enabled: true
  nodes:
    - ea4a6c63e29c520abef5507b132ec5f9954776aebebe7b92421eea691446d22c
    - 197f6b23e16c8532c6abc838facd5ea789be0c76b2920334039bfa8b3d368d61
  tls: { existingSecret: relay-tls }
  urls: ["https://relay.example.org"]
  admitInvited: true
  maxRate: 10Mbit/s
  service: { type: LoadBalancer }
