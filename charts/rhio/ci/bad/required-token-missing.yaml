# expected: api.requireToken needs a token
api:
  requireToken: true
