# Kinds in a namespace, and kinds that are stored without an effect. The format is that of other.yaml.
- id: network-policy
  kind: NetworkPolicy
  metadata: {namespace: prod}
  spec: {selector: app == 'db', ingress: [{action: Allow}]}
- id: network-policy
  kind: NetworkPolicy
  spec: {selector: app ==}
  errors:
  - 'metadata.namespace: Required value: namespace is not specified on namespaced resource'
  - 'spec.selector: Invalid value: "app ==": invalid selector at byte 6: expected a string in quotes, found the end'
- id: network-policy
  kind: NetworkPolicy
  metadata: {namespace: prod}
  spec: {doNotTrack: true, stagedAction: Set}
  errors:
  - 'strict decoding error: unknown field "spec.doNotTrack", unknown field "spec.stagedAction"'
- id: calico/kubernetes-policy-name
  kind: NetworkPolicy
  metadata: {name: knp.default.a.b.c, namespace: default}
  spec: {}

# These policies are not enforced, so they can have conditions for services and HTTP.
- id: stored-rules
  kind: StagedNetworkPolicy
  metadata: {namespace: prod}
  spec: {ingress: [{action: Allow, source: {services: {name: a}}}, {action: Allow, protocol: 6, http: {methods: [GET]}}]}
- id: stored-rules
  kind: StagedGlobalNetworkPolicy
  spec: {ingress: [{action: Pass, http: {}}, {action: Allow, source: {services: {name: a}, nets: [10.0.0.0/8], namespaceSelector: all(), serviceAccounts: {names: [x]}}}]}
  errors:
  - 'spec.ingress[0].http: Forbidden: HTTP match is only valid on Allow rules'
  - 'spec.ingress[1].source.services: Forbidden: cannot specify NamespaceSelector and Services on the same rule'
  - 'spec.ingress[1].source.services: Forbidden: cannot specify ServiceAccounts and Services on the same rule'
  - 'spec.ingress[1].source.services: Forbidden: cannot specify Nets/NotNets and Services on the same rule'
- id: staged
  kind: StagedGlobalNetworkPolicy
  spec: {stagedAction: Delete, doNotTrack: true, applyOnForward: true}
- id: staged
  kind: StagedNetworkPolicy
  metadata: {namespace: prod}
  spec: {stagedAction: Forget}
  errors:
  - 'spec.stagedAction: Unsupported value: "Forget": supported values: "Set", "Delete", "Learn", "Ignore"'
- id: staged
  kind: StagedKubernetesNetworkPolicy
  metadata: {namespace: prod}
  spec: {podSelector: {matchLabels: {app: db}}, policyTypes: [Ingress], ingress: [{from: [{podSelector: {}}]}]}
- id: network-set
  kind: NetworkSet
  metadata: {namespace: prod, labels: {projectcalico.org/namespace: other}}
  spec: {nets: [10.0.0.1, 10.0.0.1]}
  errors:
  - 'metadata.labels[projectcalico.org/namespace]: Forbidden: this label is set from metadata.namespace'
  - 'spec.nets[1]: Duplicate value: "10.0.0.1"'
- id: ip-pool
  kind: IPPool
  spec: {cidr: 10.65.0.0/16, ipipMode: CrossSubnet, vxlanMode: Never, blockSize: 26, allowedUses: [Workload, Tunnel]}
- id: ip-pool
  kind: IPPool
  spec: {cidr: 10.65.0.1/16, ipipMode: Always, vxlanMode: Always, nodeSelector: global()}
  errors:
  - 'spec.cidr: Invalid value: "10.65.0.1/16": IPPool CIDR must be strictly masked: use 10.65.0.0/16'
  - 'spec.vxlanMode: Forbidden: ipipMode and vxlanMode cannot both be enabled'
  - 'spec.nodeSelector: Forbidden: global() selector is not valid for IPPool nodeSelector'
- id: ip-pool
  kind: IPPool
  spec: {cidr: 'FD00:1234::/112', ipipMode: Never}
- id: ip-pool
  kind: IPPool
  spec: {cidr: 169.254.0.0/15, allowedUses: [LoadBalancer, Tunnel], vxlanMode: Always, disableBGPExport: true, nodeSelector: has(x), namespaceSelector: has(x), blockSize: 33}
  errors:
  - 'spec.cidr: Invalid value: "169.254.0.0/15": IPPool CIDR overlaps with IPv4 link local range 169.254.0.0/16'
  - 'spec.blockSize: Invalid value: 33: blockSize must be between 20 and 32 for IPv4 pools, and between 116 and 128 for IPv6 pools'
  - 'spec.allowedUses: Forbidden: LoadBalancer IP pool cannot have IPIP or VXLAN enabled'
  - 'spec.allowedUses: Forbidden: LoadBalancer cannot be combined with Workload or Tunnel allowed uses'
  - 'spec.disableBGPExport: Forbidden: LoadBalancer IP pools cannot disable BGP export'
  - 'spec.nodeSelector: Forbidden: IP Pool with AllowedUse LoadBalancer must have nodeSelector set to all()'
  - 'spec.namespaceSelector: Forbidden: IP Pool with AllowedUse Tunnel cannot have namespaceSelector'
- id: ip-pool
  kind: IPPool
  spec: {cidr: 'fe80::/124', ipipMode: CrossSubnet}
  errors:
  - 'spec.cidr: Invalid value: "fe80::/124": IPPool CIDR overlaps with IPv6 link local range fe80::/10'
  - 'spec.cidr: Invalid value: "fe80::/124": IP pool size is too small for use with Calico IPAM. It must be equal to or greater than the block size.'
  - 'spec.ipipMode: Forbidden: IPIP is not supported on IPv6 pools'
- id: ip-pool
  kind: IPPool
  spec: {cidr: 10.103.0.0/28, blockSize: 26, disabled: true}
- id: ip-reservation
  kind: IPReservation
  spec: {reservedCIDRs: [10.65.3.0/28, x]}
  errors:
  - 'spec.reservedCIDRs[1]: Invalid value: "x": must be an IPv4 or IPv6 address or CIDR'
- id: ipam
  kind: IPAMBlock
  spec: {cidr: 10.65.0.0/26, affinity: 'host:a', allocations: [null, 0, null], unallocated: [0, 2], attributes: [{handle_id: x}]}
- id: ipam
  kind: IPAMHandle
  spec: {handleID: x, block: {10.65.0.0/26: 1}}
- id: ipam
  kind: BlockAffinity
  spec: {state: confirmed, node: a, cidr: 10.65.0.0/26}
- id: ipam
  kind: IPAMConfiguration
  spec: {strictAffinity: true, autoAllocateBlocks: false, ipCooldownSeconds: 1201}
  errors:
  - 'spec.ipCooldownSeconds: Invalid value: 1201: spec.ipCooldownSeconds in body should be less than or equal to 1200'
- id: ipam
  kind: IPAMConfiguration
  spec: {ipCooldownSeconds: -1}
  errors:
  - 'spec.ipCooldownSeconds: Invalid value: -1: spec.ipCooldownSeconds in body should be greater than or equal to 0'
- id: bgp
  kind: BGPConfiguration
  spec: {asNumber: "1.10", nodeToNodeMeshEnabled: false, serviceClusterIPs: [{cidr: x}], listenPort: 0}
  errors:
  - 'spec.listenPort: Invalid value: 0: must be a whole number between 1 and 65535'
  - 'spec.serviceClusterIPs[0].cidr: Invalid value: "x": must be an IPv4 or IPv6 address or CIDR'
- id: bgp
  kind: BGPPeer
  spec: {peerIP: 192.0.2.1, asNumber: 64567, peerSelector: has(x), reachableBy: 192.0.2.2}
  errors:
  - 'spec.peerSelector: Forbidden: peerIP and peerSelector cannot both be set'
  - 'spec.asNumber: Forbidden: asNumber must be empty when peerSelector is set'
- id: bgp
  kind: BGPPeer
  spec: {node: a, nodeSelector: has(x), localWorkloadSelector: has(x), peerIP: 192.0.2.1, keepOriginalNextHop: true, nextHopMode: Self}
  errors:
  - 'spec.nodeSelector: Forbidden: node and nodeSelector cannot both be set'
  - 'spec.peerIP: Forbidden: peerIP must be empty when localWorkloadSelector is set'
  - 'spec.asNumber: Forbidden: asNumber is required when localWorkloadSelector is set'
  - 'spec.keepOriginalNextHop: Forbidden: keepOriginalNextHop and nextHopMode cannot both be set; use nextHopMode'
- id: bgp
  kind: BGPPeer
  spec: {localWorkloadSelector: has(x), peerSelector: "%", asNumber: 0}
  errors:
  - 'spec.peerSelector: Forbidden: peerSelector must be empty when localWorkloadSelector is set'
  - 'spec.asNumber: Forbidden: asNumber is required when localWorkloadSelector is set'
  - 'spec.peerSelector: Invalid value: "%": invalid selector at byte 0: unexpected character ''%'''
- id: bgp
  kind: BGPConfiguration
  spec: {nodeToNodeMeshEnabled: false, nodeMeshPassword: {}, nodeMeshMaxRestartTime: 120s, communities: [{name: a, value: "65001:100"}]}
  errors:
  - 'spec.nodeMeshPassword: Forbidden: nodeMeshPassword cannot be set when nodeToNodeMeshEnabled is false'
  - 'spec.nodeMeshMaxRestartTime: Forbidden: nodeMeshMaxRestartTime cannot be set when nodeToNodeMeshEnabled is false'
  - 'spec.communities: Forbidden: communities are defined but not used in prefixAdvertisements'
- id: bgp
  kind: BGPFilter
  spec: {importV6: [{action: Reject, prefixLength: {min: 64}, operations: [{}]}]}
  errors:
  - 'spec.importV6[0].cidr: Required value: cidr is required when prefixLength is set'
  - 'spec.importV6[0].operations: Forbidden: operations may only be used with action Accept'
- id: bgp
  kind: BGPPeer
  spec: {asNumber: 4294967296, reachableBy: 192.0.2.2}
  errors:
  - 'spec.asNumber: Invalid value: 4294967296: must be an AS number: 0 to 4294967295, or two numbers up to 65535 such as "1.10"'
  - 'spec.reachableBy: Forbidden: reachableBy must be empty when peerIP is empty'
- id: bgp
  kind: BGPFilter
  spec: {exportV4: [{action: Accept, cidr: 10.0.0.0/8, matchOperator: In, prefixLength: {min: 16}}, {cidr: 10.0.0.0/8}]}
  errors:
  - 'spec.exportV4[1].action: Required value: one of "Accept", "Reject" is needed'
  - 'spec.exportV4[1]: Invalid value: cidr and matchOperator must both be set or both be empty'
- id: node-status
  kind: CalicoNodeStatus
  spec: {classes: [BGP, BGP], updatePeriodSeconds: 10}
  errors:
  - 'spec.node: Required value: node must be specified'
  - 'spec.classes[1]: Duplicate value: "BGP"'
- id: controllers
  kind: KubeControllersConfiguration
  spec: {logSeverityScreen: Info, controllers: {node: {syncLabels: Enabled}}}
