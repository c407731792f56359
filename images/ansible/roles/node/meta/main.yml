---
galaxy_info:
  author: The appliance project
  description: Installs the node of the host firewall appliance, forms one cluster, and applies its rules
  license: Apache-2.0
  min_ansible_version: "2.14"
  galaxy_tags: [firewall, networking, nftables, security]
dependencies: []
