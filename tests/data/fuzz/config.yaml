node-name: 007
site: no
advertise-address: [10.0.0.1, "fd00::1"]
join: node-1:6443
snapshot-interval: off
snapshot-keep: 0x10
log-level: info,appliance=debug
api-listen: "[::]:6443"
