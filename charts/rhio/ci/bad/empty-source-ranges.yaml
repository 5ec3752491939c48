# expected: service.loadBalancerSourceRanges has no value
service:
  type: LoadBalancer
  loadBalancerSourceRanges:
