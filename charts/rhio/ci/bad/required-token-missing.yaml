# expected: api.requireToken needs a token
api:
  requireToken: true
extraEnvFrom: [{ secretRef: { name: other } }]
