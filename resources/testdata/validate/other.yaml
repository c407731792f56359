# Network sets, tiers, configurations, nodes.
# `$repeat: [text, n]` repeats a text n times. `$times: [item, n]` is a list of n items, with `#` as the number of the item.
# A case without `errors` is valid. All errors are listed with their exact text.
- id: calico/set-nets
  kind: GlobalNetworkSet
  spec: {nets: [10.0.0.1/8, 10.0.0.1, "fd00::1"]}
- id: calico/invalid-set-nets
  kind: GlobalNetworkSet
  spec: {nets: [foo, 1.2.3.4/33]}
  errors:
  - 'spec.nets[0]: Invalid value: "foo": must be an IPv4 or IPv6 address or CIDR'
  - 'spec.nets[1]: Invalid value: "1.2.3.4/33": must be an IPv4 or IPv6 address or CIDR'
- id: calico/invalid-set-nets
  kind: GlobalNetworkSet
  spec: {nets: [10.0.0.1, 10.0.0.1]}
  errors:
  - 'spec.nets[1]: Duplicate value: "10.0.0.1"'
- id: set-namespace-label
  kind: GlobalNetworkSet
  metadata: {labels: {projectcalico.org/namespace: a}}
  spec: {}
  errors:
  - 'metadata.labels[projectcalico.org/namespace]: Forbidden: a GlobalNetworkSet has no namespace, so this label is not allowed'
- id: calico/tier-name
  kind: Tier
  metadata: {name: a.b}
  spec: {}
  errors:
  - 'metadata.name: Invalid value: "a.b": name must consist of lower case alphanumeric characters or ''-'' (regex: [a-z0-9]([-a-z0-9]*[a-z0-9])?)'
- id: calico/tier-name
  kind: Tier
  metadata: {name: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa}
  spec: {}
  errors:
  - 'metadata.name: Invalid value: "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa": name is too long by 1 bytes, the limit is 63'
- id: calico/tier-name
  kind: Tier
  metadata: {name: A}
  spec: {}
  errors:
  - 'metadata.name: Invalid value: "A": name must consist of lower case alphanumeric characters or ''-'' (regex: [a-z0-9]([-a-z0-9]*[a-z0-9])?)'
- id: calico/tier-name
  kind: Tier
  metadata: {name: a-b}
  spec: {}
- id: calico/tier-default-action
  kind: Tier
  metadata: {name: a}
  spec: {defaultAction: Allow}
  errors:
  - 'spec.defaultAction: Unsupported value: "Allow": supported values: "Deny", "Pass"'
- id: calico/tier-default-action
  kind: Tier
  metadata: {name: a}
  spec: {defaultAction: Log}
  errors:
  - 'spec.defaultAction: Unsupported value: "Log": supported values: "Deny", "Pass"'
- id: calico/built-in-tiers
  kind: Tier
  spec: {order: 10}
  errors:
  - 'spec.order: Invalid value: 10: default tier order must be 1000000'
- id: calico/built-in-tiers
  kind: Tier
  spec: {defaultAction: Pass}
  errors:
  - 'spec.defaultAction: Invalid value: "Pass": The ''default'' tier must have default action ''Deny'''
- id: calico/built-in-tiers
  kind: Tier
  spec: {order: 1000000, defaultAction: Deny}
- id: calico/built-in-tiers
  kind: Tier
  spec: {}
- id: calico/built-in-tiers
  kind: Tier
  metadata: {name: kube-admin}
  spec: {order: 1, defaultAction: Deny}
  errors:
  - 'spec.order: Invalid value: 1: kube-admin tier order must be 1000'
  - 'spec.defaultAction: Invalid value: "Deny": The ''kube-admin'' tier must have default action ''Pass'''
- id: calico/built-in-tiers
  kind: Tier
  metadata: {name: kube-baseline}
  spec: {order: 10000000, defaultAction: Pass}
- id: calico/failsafe-ports
  kind: FelixConfiguration
  spec: {failsafeInboundHostPorts: [{protocol: tcp, port: 22}]}
- id: calico/failsafe-ports
  kind: FelixConfiguration
  spec: {failsafeOutboundHostPorts: [{protocol: ICMP, port: 22}]}
  errors:
  - 'spec.failsafeOutboundHostPorts[0].protocol: Unsupported value: "ICMP": supported values: "TCP", "UDP", "SCTP", "tcp", "udp", "sctp"'
- id: calico/failsafe-ports
  kind: FelixConfiguration
  spec: {failsafeInboundHostPorts: [{protocol: SCTP, port: 22, net: 10.0.0.1}, {port: 23, net: "fd00::/8"}], failsafeOutboundHostPorts: []}
- id: failsafes
  kind: FelixConfiguration
  spec: {failsafeInboundHostPorts: [{protocol: TCP, port: 65536, net: foo}]}
  errors:
  - 'spec.failsafeInboundHostPorts[0].port: Invalid value: 65536: must be a whole number between 0 and 65535'
- id: failsafes
  kind: FelixConfiguration
  spec: {failsafeInboundHostPorts: [{protocol: TCP, port: 1, net: foo}, {protocol: TCP}]}
  errors:
  - 'spec.failsafeInboundHostPorts[1].port: Required value: port must be specified'
  - 'spec.failsafeInboundHostPorts[0].net: Invalid value: "foo": must be an IPv4 or IPv6 address or CIDR'
- id: failsafes
  kind: FelixConfiguration
  spec: {failsafeInboundHostPorts: [{protocol: TCP, port: 1, net: foo}]}
  errors:
  - 'spec.failsafeInboundHostPorts[0].net: Invalid value: "foo": must be an IPv4 or IPv6 address or CIDR'
- id: calico/node-port-ranges
  kind: FelixConfiguration
  spec: {kubeNodePortRanges: [http]}
  errors:
  - 'spec.kubeNodePortRanges[0]: Invalid value: "http": node ports are numbers or ranges, not names'
- id: calico/node-port-ranges
  kind: FelixConfiguration
  spec: {kubeNodePortRanges: ["1:2", 3, 4, 5, 6, 7, 8, 9]}
  errors:
  - 'spec.kubeNodePortRanges: Too long: must have at most 7 items, has 8; join ranges'
- id: calico/node-port-ranges
  kind: FelixConfiguration
  spec: {kubeNodePortRanges: ["30000:32767"]}
- id: calico/felix-node-selector
  kind: FelixConfiguration
  spec: {nodeSelector: has(a)}
  errors:
  - 'spec.nodeSelector: Forbidden: nodeSelector must not be set on the ''default'' or per-node (''node.*'') FelixConfiguration'
- id: calico/felix-node-selector
  kind: FelixConfiguration
  metadata: {name: node.x}
  spec: {nodeSelector: has(a)}
  errors:
  - 'spec.nodeSelector: Forbidden: nodeSelector must not be set on the ''default'' or per-node (''node.*'') FelixConfiguration'
- id: calico/felix-node-selector
  kind: FelixConfiguration
  metadata: {name: rack}
  spec: {nodeSelector: has(a)}
- id: calico/felix-node-selector
  kind: FelixConfiguration
  metadata: {name: rack}
  spec: {nodeSelector: "%"}
  errors:
  - 'spec.nodeSelector: Invalid value: "%": invalid selector at byte 0: unexpected character ''%'''
- id: settings
  kind: FelixConfiguration
  spec: {interfacePrefix: "cali,tap_", interfaceExclude: "kube-ipvs0,/^veth[0-9]+$/", defaultEndpointToHostAction: RETURN, logActionRateLimit: 10/minute, logActionRateLimitBurst: 0, nftablesFilterDenyAction: Reject, nftablesRefreshInterval: 1m30.5s, logPrefix: "fw-%t-%n", ipv6Support: false}
- id: settings
  kind: FelixConfiguration
  spec: {interfacePrefix: "a b", interfaceExclude: "/(/", defaultEndpointToHostAction: Foo, logActionRateLimit: 0/minute, nftablesFilterDenyAction: Accept, nftablesFilterAllowAction: Drop, nftablesMangleAllowAction: x, nftablesRefreshInterval: "5"}
  errors:
  - 'spec.interfacePrefix: Invalid value: "a b": must be prefixes of interface names: letters, digits, ''_'' and ''-'', separated by commas'
  - 'spec.interfaceExclude: Invalid value: "/(/": /(/ is not a regular expression: found open group without closing '')'''
  - 'spec.defaultEndpointToHostAction: Invalid value: "Foo": must be one of Drop, Return, Accept'
  - 'spec.logActionRateLimit: Invalid value: "0/minute": must be N/second, N/minute, N/hour or N/day'
  - 'spec.nftablesFilterDenyAction: Invalid value: "Accept": must be one of Drop, Reject'
  - 'spec.nftablesFilterAllowAction: Invalid value: "Drop": must be one of Accept, Return'
  - 'spec.nftablesMangleAllowAction: Invalid value: "x": must be one of Accept, Return'
  - 'spec.nftablesRefreshInterval: Invalid value: "5": must be a duration such as 90s, 1m30s or 500ms'
- id: settings
  kind: FelixConfiguration
  spec: {logActionRateLimitBurst: 10000, ipv6Support: "yes"}
  errors:
  - 'spec.logActionRateLimitBurst: Invalid value: 10000: must be a whole number between 0 and 9999'
  - 'spec.ipv6Support: Invalid value: "yes": must be true or false, not a string'
- id: settings
  kind: FelixConfiguration
  spec: {nftablesRefreshInterval: 0s}
- id: settings
  kind: FelixConfiguration
  spec: {nftablesRefreshInterval: "0"}
- id: settings
  kind: FelixConfiguration
  spec: {nftablesRefreshInterval: 1d}
  errors:
  - 'spec.nftablesRefreshInterval: Invalid value: "1d": must be a duration such as 90s, 1m30s or 500ms'
- id: settings
  kind: FelixConfiguration
  spec: {ipv6Suport: true}
  errors:
  - 'strict decoding error: unknown field "spec.ipv6Suport"'
- id: settings
  kind: FelixConfiguration
  spec: {bpfEnabled: true, vxlanPort: 4789}
- id: settings
  kind: FelixConfiguration
  spec: {interfacePrefix: someotherprefix-, natOutgoingAddress: 10.0.0.1, deviceRouteSourceAddressIPv6: "fd00::1", routeTableRanges: [{min: 1, max: 1000}], nftablesFlowTableOffload: All}
- id: settings
  kind: FelixConfiguration
  spec: {natOutgoingAddress: "fd00::1", deviceRouteSourceAddress: x, deviceRouteSourceAddressIPv6: 10.0.0.1, routeTableRange: {min: 1, max: 251}, routeTableRanges: [{min: 1, max: 2}, {min: 0, max: -1}]}
  errors:
  - 'spec.natOutgoingAddress: Invalid value: "fd00::1": natOutgoingAddress must be a valid IPv4 address'
  - 'spec.deviceRouteSourceAddress: Invalid value: "x": deviceRouteSourceAddress must be a valid IPv4 address'
  - 'spec.deviceRouteSourceAddressIPv6: Invalid value: "10.0.0.1": deviceRouteSourceAddressIPv6 must be a valid IPv6 address'
  - 'spec.routeTableRange: Forbidden: routeTableRange and routeTableRanges cannot both be set'
  - 'spec.routeTableRange: Invalid value: {"min":1,"max":251}: must be a range of route table indices within 1..250'
  - 'spec.routeTableRanges[1]: Invalid value: {"min":0,"max":-1}: min must be >= 1'
  - 'spec.routeTableRanges[1]: Invalid value: {"min":0,"max":-1}: min must not be greater than max'
- id: node
  kind: Node
  spec: {addresses: [{address: 10.0.0.1, type: InternalIP}], bgp: {ipv4Address: 10.0.0.1/24, asNumber: 64512}, orchRefs: [{orchestrator: k8s}]}
- id: node
  kind: Node
  spec: {bgp: {}}
  errors:
  - 'spec.bgp: Invalid value: must not be empty'
- id: node
  kind: Node
  spec: {addresses: [{address: foo}, {address: 10.0.0.1, type: bar}], orchRefs: [{nodeName: a}], ipv4VXLANTunnelAddr: x}
  errors:
  - 'spec.addresses[1].type: Unsupported value: "bar": supported values: "CalicoNodeIP", "InternalIP", "ExternalIP"'
  - 'spec.addresses[0].address: Invalid value: "foo": must be an IPv4 or IPv6 address or CIDR'
  - 'spec.orchRefs[0].orchestrator: Required value: orchestrator must be specified'
  - 'spec.ipv4VXLANTunnelAddr: Invalid value: "x": must be an IPv4 or IPv6 address without prefix length'
- id: cluster-information
  kind: ClusterInformation
  spec: {clusterGUID: abc, datastoreReady: true}
- id: cluster-information
  kind: ClusterInformation
  metadata: {name: other}
  spec: {}
