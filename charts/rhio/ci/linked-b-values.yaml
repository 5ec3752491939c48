# The other one of two linked clusters: offers weather.>, wants energy.>. Other nodes reach it through a port of its
# machines.
config:
  nodes:
    - name: a
      public_key: "e734ea6c2b6257de72355e472aa05a4c487e6b463c029ed306df2f01b5636b58"
      endpoints: ["rhio-a.example.org:9102"]
  publish:
    nats_subjects:
      - { subject: "weather.>", stream: weather }
  subscribe:
    nats_subjects:
      - subject: "energy.>"
        stream: energy
        node: a
privateKey:
  existingSecret: rhio-key
service:
  type: NodePort
  nodePort: 30102
