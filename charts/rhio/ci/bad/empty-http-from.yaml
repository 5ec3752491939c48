# expected: networkPolicy.httpFrom has no value
networkPolicy:
  enabled: true
  httpFrom:
