# expected: secretKey and privateKey.existingSecret are both set
secretKey: "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
privateKey: { existingSecret: rhio-identity }
