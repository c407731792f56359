apiVersion: appliance/v1
kind: Disarm
metadata:
  name: host1
spec:
  time: "2026-12-24T18:00:00Z"
  command: disarm
  until: "2026-12-24T18:10:00Z"
  login: ana
  ssh: 192.0.2.1 50000 192.0.2.2 22
  reason: customers cannot connect
