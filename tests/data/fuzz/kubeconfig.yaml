clusters:
- name: c
  cluster:
    server: https://[fd00::1]:6443
    certificate-authority-data: Q0E=
    extensions: [{name: appliance, extension: {servers: ["https://node-2"]}}]
users: [{name: u, user: {tokenFile: token}}]
contexts: [{name: x, context: {cluster: c, user: u}}]
current-context: x
