# Content that the releases before 0.4.0 do not have.
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: mirror}
spec:
  selector: role == 'web'
  egress:
  - action: Allow
    protocol: TCP
    destination: {domains: [deb.example.org, "*.pay.example.com"], ports: [443]}
  - action: Allow
---
# No server listens there, so the list stays empty and its record has a failed attempt.
apiVersion: appliance/v1
kind: ListSource
metadata: {name: feed}
spec: {urls: ["https://172.17.0.2:1/feed.txt"], every: 8760h, block: true}
