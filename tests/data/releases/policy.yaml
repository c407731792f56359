# Objects that every release can store. The host 172.17.0.99 reaches port 8056 of both members, but not port 8055.
apiVersion: projectcalico.org/v3
kind: Tier
metadata: {name: security}
spec: {order: 200}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkSet
metadata: {name: office, labels: {site: office}, annotations: {owner: Zoë}}
spec: {nets: [172.17.0.96/28, "fd17::/64"]}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: security.scanners}
spec:
  tier: security
  selector: all()
  ingress:
  - {action: Deny, source: {selector: has(scanner)}}
  - {action: Pass}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: web}
spec:
  order: 10.5
  selector: role == 'web'
  ingress:
  - {action: Allow, protocol: TCP, source: {selector: site == 'office'}, destination: {ports: [8056, "9000:9010"]}}
  - {action: Allow, protocol: ICMP, icmp: {type: 8}}
---
apiVersion: projectcalico.org/v3
kind: Profile
metadata: {name: outgoing}
spec: {egress: [{action: Allow}]}
---
apiVersion: projectcalico.org/v3
kind: FelixConfiguration
metadata: {name: default}
spec: {failsafeInboundHostPorts: [{protocol: TCP, port: 22}]}
---
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: h1-eth0, labels: {role: web}}
spec: {node: h1, interfaceName: eth0, expectedIPs: [172.17.0.2], profiles: [outgoing]}
