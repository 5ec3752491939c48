# expected: has both token and token_file
config:
  nats:
    credentials: { token: a, token_file: /etc/token }
