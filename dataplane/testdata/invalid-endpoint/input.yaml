# An invalid endpoint closes its interface. A name that no interface can have stays out of the ruleset.
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: h1-eth0}
spec: {node: h1, interfaceName: "eth 0"}
---
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: h1-eth1}
spec: {node: h1, interfaceName: eth1, expectedIPs: [10.0.0.256], profiles: [projectcalico-default-allow]}
