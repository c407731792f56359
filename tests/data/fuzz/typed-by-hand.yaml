apiVersion: v1
kind: List
items:
- apiVersion: crd.projectcalico.org/v1
  kind: GlobalNetworkPolicy
  metadata: {name: 007, labels: {a: 1.10}}
  spec:
    applyOnForward: yes
    ingress:
    - &rule {action: allow, protocol: tcp, source: {nets: 192.0.2.7}, destination: {ports: [8000-9000]}}
    - {<<: *rule, action: !!str deny, source: }
