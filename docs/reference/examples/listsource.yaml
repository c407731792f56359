apiVersion: appliance/v1
kind: ListSource
metadata:
  name: drop
spec:
  urls: [https://lists.example.org/drop.txt]
  every: 6h
  block: true
