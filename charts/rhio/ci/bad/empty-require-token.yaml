# expected: api.requireToken has no value
api:
  requireToken:
