# expected: api.tls.existingSecret and config.api.tls
config:
  api:
    tls: { cert: /c, key: /k }
api:
  tls: { existingSecret: rhio-tls }
