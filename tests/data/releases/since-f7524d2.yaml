# Kinds that the first release does not have.
apiVersion: projectcalico.org/v3
kind: StagedGlobalNetworkPolicy
metadata: {name: closed}
spec: {selector: all(), ingress: [{action: Deny}]}
---
apiVersion: projectcalico.org/v3
kind: NetworkPolicy
metadata: {name: shop, namespace: default}
spec: {selector: app == 'shop', ingress: [{action: Allow}]}
---
apiVersion: appliance/v1
kind: PolicyTest
metadata: {name: office}
spec:
  cases:
  - {from: {nets: [172.17.0.99/32]}, to: {endpoint: h1-eth0}, ports: [8056], expect: Allow}
