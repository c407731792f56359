apiVersion: appliance/v1
kind: ClusterAccess
metadata:
  name: default
spec:
  nets: [10.0.0.0/8, 2001:db8::/32]
