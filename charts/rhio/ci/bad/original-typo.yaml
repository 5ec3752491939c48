# expected: pasword
configuration: { nats: { credentials: { username: rhio, pasword: s3cret } } }
