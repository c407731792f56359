apiVersion: appliance/v1
kind: NatPolicy
metadata:
  name: shop
spec:
  selector: role == 'gateway'
  "on": [eth0]
  portForward:
    protocol: TCP
    port: 8080
    toAddress: 192.168.122.5
    toPort: 80
