# expected: services.network.port and service.port are both set
services: { network: { port: 9200 } }
service: { port: 9300 }
