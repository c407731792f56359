# A block for one host, as `join --keep-rules` writes it.
apiVersion: projectcalico.org/v3
kind: GlobalNetworkSet
metadata:
  name: block-203.0.113.9
  labels: {appliance/block: "true"}
  annotations: {appliance/only-on: h2}
spec: {nets: [203.0.113.9/32]}
