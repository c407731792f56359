# All negated conditions: protocols, nets, ports, addresses.
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: h1-eth0, labels: {ep: h1}}
spec: {node: h1, interfaceName: eth0, expectedIPs: [172.17.0.2]}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: nots}
spec:
  selector: "ep == 'h1'"
  ingress:
  - {action: Allow, notProtocol: TCP}
  - {action: Allow, protocol: UDP, notProtocol: 17, source: {notNets: [10.0.0.0/8, 10.255.0.0/16]}}
  - {action: Allow, protocol: TCP, source: {notPorts: [1, 2, "5:9"]}, destination: {notSelector: has(role), notPorts: [3]}}
  - {action: Allow, protocol: UDP, source: {notPorts: [80]}, destination: {notPorts: [53]}}
