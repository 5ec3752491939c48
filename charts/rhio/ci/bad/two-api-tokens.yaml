# expected: api.existingSecret and config.api
config:
  api: { token: a }
api:
  existingSecret: rhio-api
