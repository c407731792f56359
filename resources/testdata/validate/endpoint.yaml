# Host endpoints and workload endpoints.
# `$repeat: [text, n]` repeats a text n times. `$times: [item, n]` is a list of n items, with `#` as the number of the item.
# A case without `errors` is valid. All errors are listed with their exact text.
- id: calico/endpoint-by-interface
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0}
- id: calico/endpoint-by-address
  kind: HostEndpoint
  spec: {node: h1, expectedIPs: [10.0.0.1]}
- id: calico/endpoint-needs-interface-or-address
  kind: HostEndpoint
  spec: {node: h1}
  errors:
  - 'spec: Required value: at least one of interfaceName or expectedIPs must be specified'
- id: calico/endpoint-needs-node
  kind: HostEndpoint
  spec: {interfaceName: eth0}
  errors:
  - 'spec.node: Required value: node must be specified'
- id: calico/wildcard-interface
  kind: HostEndpoint
  spec: {node: h1, interfaceName: "*"}
- id: calico/wildcard-interface
  kind: HostEndpoint
  spec: {node: h1, interfaceName: "*", expectedIPs: [10.0.0.1]}
- id: calico/invalid-interface-name
  kind: HostEndpoint
  spec: {node: h1, interfaceName: "eth*"}
  errors:
  - 'spec.interfaceName: Invalid value: "eth*": must be an interface name: 1 to 15 letters, digits, ''_'', ''.'' or ''-''; or ''*'' for every interface'
- id: calico/invalid-interface-name
  kind: HostEndpoint
  spec: {node: h1, interfaceName: "eth 0"}
  errors:
  - 'spec.interfaceName: Invalid value: "eth 0": must be an interface name: 1 to 15 letters, digits, ''_'', ''.'' or ''-''; or ''*'' for every interface'
- id: calico/invalid-interface-name
  kind: HostEndpoint
  spec: {node: h1, interfaceName: abcdefghijklmnop}
  errors:
  - 'spec.interfaceName: Invalid value: "abcdefghijklmnop": must be an interface name: 1 to 15 letters, digits, ''_'', ''.'' or ''-''; or ''*'' for every interface'
- id: calico/invalid-expected-ips
  kind: HostEndpoint
  spec: {node: h1, expectedIPs: [10.0.0.1/32, foo]}
  errors:
  - 'spec.expectedIPs[0]: Invalid value: "10.0.0.1/32": must be an IPv4 or IPv6 address without prefix length'
  - 'spec.expectedIPs[1]: Invalid value: "foo": must be an IPv4 or IPv6 address without prefix length'
- id: calico/invalid-expected-ips
  kind: HostEndpoint
  spec: {node: h1, expectedIPs: [10.0.0.1, 10.0.0.1]}
  errors:
  - 'spec.expectedIPs[1]: Duplicate value: "10.0.0.1"'
- id: calico/expected-ips-of-both-families
  kind: HostEndpoint
  spec: {node: h1, expectedIPs: [10.0.0.1, "fd00::1"]}
- id: calico/endpoint-ports
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, ports: [{name: "", protocol: TCP, port: 1}]}
  errors:
  - 'spec.ports[0].name: Invalid value: "": must be a port name: 1 to 15 lower case letters, digits or ''-'', at least one letter, no ''-'' at an end or next to another'
- id: calico/endpoint-ports
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, ports: [{protocol: TCP, port: 1}]}
  errors:
  - 'spec.ports[0].name: Invalid value: "": must be a port name: 1 to 15 lower case letters, digits or ''-'', at least one letter, no ''-'' at an end or next to another'
- id: calico/endpoint-ports
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, ports: [{name: "!", protocol: TCP, port: 1}]}
  errors:
  - 'spec.ports[0].name: Invalid value: "!": must be a port name: 1 to 15 lower case letters, digits or ''-'', at least one letter, no ''-'' at an end or next to another'
- id: calico/endpoint-ports
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, ports: [{name: abcdefghijklmnop, protocol: TCP, port: 1}]}
  errors:
  - 'spec.ports[0].name: Invalid value: "abcdefghijklmnop": must be a port name: 1 to 15 lower case letters, digits or ''-'', at least one letter, no ''-'' at an end or next to another'
- id: calico/endpoint-ports
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, ports: [{name: a, protocol: ICMP, port: 1}]}
  errors:
  - 'spec.ports[0].protocol: Invalid value: "ICMP": must be a protocol with ports: TCP, UDP or SCTP'
- id: calico/endpoint-ports
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, ports: [{name: a, protocol: foo, port: 1}]}
  errors:
  - 'spec.ports[0].protocol: Unsupported value: "foo": protocol name invalid: supported values: "TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite", or a number between 1 and 255'
- id: calico/endpoint-ports
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, ports: [{name: a, protocol: TCP, port: 0}]}
  errors:
  - 'spec.ports[0].port: Invalid value: 0: port range invalid, port number must be between 1 and 65535'
- id: calico/endpoint-ports
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, ports: [{name: a, protocol: TCP, port: 65536}]}
  errors:
  - 'spec.ports[0].port: Invalid value: 65536: must be a whole number between 0 and 65535'
- id: calico/endpoint-ports
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, ports: [{name: a}]}
  errors:
  - 'spec.ports[0].protocol: Required value: protocol must be specified'
  - 'spec.ports[0].port: Required value: port must be specified'
- id: calico/endpoint-ports-with-one-name
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, ports: [{name: a, protocol: TCP, port: 1}, {name: a, protocol: 17, port: 2}]}
- id: calico/labels-and-annotations
  kind: HostEndpoint
  metadata: {labels: {Upper.Case/a: b}}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.labels[Upper.Case/a]: Invalid value: "Upper.Case/a": prefix of the key: name must consist of lower case alphanumeric characters, ''-'' or ''.'' (regex: [a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)'
- id: calico/labels-and-annotations
  kind: HostEndpoint
  metadata: {labels: {UPPER: Case}}
  spec: {node: h1, interfaceName: eth0}
- id: calico/labels-and-annotations
  kind: HostEndpoint
  metadata: {labels: {a: "b c"}}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.labels[a]: Invalid value: "b c": value must consist of alphanumeric characters, ''-'', ''_'' or ''.'', with an alphanumeric character at each end'
- id: calico/labels-and-annotations
  kind: HostEndpoint
  metadata: {labels: {a: -b}}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.labels[a]: Invalid value: "-b": value must consist of alphanumeric characters, ''-'', ''_'' or ''.'', with an alphanumeric character at each end'
- id: calico/labels-and-annotations
  kind: HostEndpoint
  metadata: {labels: {"": b}}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.labels[]: Invalid value: "": a label key needs a name'
- id: calico/labels-and-annotations
  kind: HostEndpoint
  metadata: {labels: {aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa: b}}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.labels[aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa]: Invalid value: "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa": name part of the key is too long by 1 bytes, the limit is 63'
- id: calico/labels-and-annotations
  kind: HostEndpoint
  metadata: {annotations: {Upper.Case/a: "any value\n"}}
  spec: {node: h1, interfaceName: eth0}
- id: calico/labels-and-annotations
  kind: HostEndpoint
  metadata: {annotations: {"a b": c}}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.annotations[a b]: Invalid value: "a b": name part of the key must consist of alphanumeric characters, ''-'', ''_'' or ''.'', with an alphanumeric character at each end'
- id: calico/labels-and-annotations
  kind: HostEndpoint
  metadata: {annotations: {a: {$repeat: [x, 262144]}}}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.annotations: Too long: must have at most 262144 bytes, has 262145; shorten them, or use kubectl apply with --server-side'
- id: endpoint-namespace-label
  kind: HostEndpoint
  metadata: {labels: {projectcalico.org/namespace: a}}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.labels[projectcalico.org/namespace]: Forbidden: a HostEndpoint has no namespace, so this label is not allowed'
- id: endpoint-name
  kind: HostEndpoint
  metadata: {name: some.name}
  spec: {node: h1, interfaceName: eth0}
- id: endpoint-name
  kind: HostEndpoint
  metadata: {name: My_Host-eth0}
  spec: {node: h1, interfaceName: eth0}
- id: endpoint-name
  kind: HostEndpoint
  metadata: {name: "-a"}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.name: Invalid value: "-a": name must consist of alphanumeric characters, ''-'', ''_'' or ''.'', and begin with an alphanumeric character (regex: [a-zA-Z0-9][a-zA-Z0-9_.-]*)'
- id: endpoint-name
  kind: HostEndpoint
  metadata: {name: a/b}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.name: Invalid value: "a/b": name must consist of alphanumeric characters, ''-'', ''_'' or ''.'', and begin with an alphanumeric character (regex: [a-zA-Z0-9][a-zA-Z0-9_.-]*)'
- id: endpoint-name
  kind: HostEndpoint
  metadata: {name: ""}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.name: Required value: name must be specified'
- id: endpoint-name
  kind: HostEndpoint
  metadata: {name: {$repeat: [a, 254]}}
  spec: {node: h1, interfaceName: eth0}
  errors:
  - 'metadata.name: Invalid value: "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa": name is too long by 1 bytes, the limit is 253'
- id: endpoint-node
  kind: HostEndpoint
  spec: {node: my.host-1, interfaceName: eth0}
- id: endpoint-node
  kind: HostEndpoint
  spec: {node: My-Host, interfaceName: eth0}
  errors:
  - 'spec.node: Invalid value: "My-Host": name must consist of lower case alphanumeric characters, ''-'' or ''.'' (regex: [a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)'
- id: endpoint-node
  kind: HostEndpoint
  spec: {node: {$repeat: [a, 254]}, interfaceName: eth0}
  errors:
  - 'spec.node: Invalid value: "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa": name is too long by 1 bytes, the limit is 253'
- id: endpoint-profiles
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, profiles: [PROF, web_1]}
- id: endpoint-profiles
  kind: HostEndpoint
  spec: {node: h1, interfaceName: eth0, profiles: [a, a, "b c"]}
  errors:
  - 'spec.profiles[1]: Duplicate value: "a"'
  - 'spec.profiles[2]: Invalid value: "b c": name must consist of alphanumeric characters, ''-'', ''_'' or ''.'', and begin with an alphanumeric character (regex: [a-zA-Z0-9][a-zA-Z0-9_.-]*)'
- id: workload-endpoint
  kind: WorkloadEndpoint
  metadata: {name: n-docker-w-e, namespace: default}
  spec: {node: n, orchestrator: docker, workload: w, endpoint: e, interfaceName: cali1, ipNetworks: [192.168.1.4/32, "fd00::1"], profiles: [PROF], mac: "d6:43:59:f7:93:d3"}
- id: workload-endpoint
  kind: WorkloadEndpoint
  metadata: {name: n-docker-w-e, namespace: default}
  spec: {node: n, orchestrator: docker, workload: w, endpoint: e}
  errors:
  - 'spec.interfaceName: Required value: interfaceName must be specified'
- id: workload-endpoint
  kind: WorkloadEndpoint
  metadata: {name: n-docker-w-e, namespace: default}
  spec: {node: n, orchestrator: docker, workload: w, endpoint: e, interfaceName: cali1, ipNetworks: [10.0.0.0/24, foo], mac: xx}
  errors:
  - 'spec.mac: Invalid value: "xx": must be a MAC address'
  - 'spec.ipNetworks[0]: Invalid value: "10.0.0.0/24": must be a single address: a prefix length of /32 or /128, or none'
  - 'spec.ipNetworks[1]: Invalid value: "foo": must be an IPv4 or IPv6 address or CIDR'
- id: workload-endpoint
  kind: WorkloadEndpoint
  metadata: {name: n-docker-w-e, namespace: default}
  spec: {node: n, orchestrator: docker, workload: w, endpoint: e, interfaceName: cali1, ports: [{protocol: TCP, port: 1}, {protocol: TCP, port: 0, hostPort: 80}]}
  errors:
  - 'spec.ports[0].name: Required value: name must be specified for a port without hostPort'
  - 'spec.ports[1].port: Invalid value: 0: port range invalid, port number must be between 1 and 65535'
- id: workload-endpoint
  kind: WorkloadEndpoint
  metadata: {name: n-docker-w-e, namespace: default}
  spec: {node: n, orchestrator: docker, workload: w, endpoint: e, interfaceName: cali1, ipNetworks: [10.0.0.1], ipNATs: [{internalIP: 10.0.0.1, externalIP: 192.0.2.1}, {internalIP: 10.0.0.2, externalIP: "fd00::1"}]}
  errors:
  - 'spec.ipNATs[1].externalIP: Invalid value: "fd00::1": must be of the same family as internalIP'
  - 'spec.ipNATs[1].internalIP: Invalid value: "10.0.0.2": must be one of the ipNetworks'
- id: workload-endpoint
  kind: WorkloadEndpoint
  metadata: {name: n-docker-w-e, namespace: default}
  spec: {orchestrator: docker, interfaceName: cali1}
  errors:
  - 'spec: Required value: the name consists of node, orchestrator, endpoint and the workload (pod for k8s, containerID for cni): specify all of them, none with ''-'' at its beginning or end'
- id: workload-endpoint
  kind: WorkloadEndpoint
  metadata: {name: n-docker-w-e, namespace: default}
  spec: {node: n, orchestrator: docker, workload: other, endpoint: e, interfaceName: cali1}
  errors:
  - 'metadata.name: Invalid value: "n-docker-w-e": must be "n-docker-other-e", which is derived from the spec'
- id: workload-endpoint-name
  kind: WorkloadEndpoint
  metadata: {name: n-k8s-web--0-eth0, namespace: default}
  spec: {node: n, orchestrator: k8s, pod: web-0, endpoint: eth0, interfaceName: cali1}
- id: workload-endpoint-name
  kind: WorkloadEndpoint
  metadata: {name: n-cni-abc-eth0, namespace: default}
  spec: {node: n, orchestrator: cni, containerID: abc, endpoint: eth0, interfaceName: cali1}
- id: workload-endpoint-name
  kind: WorkloadEndpoint
  metadata: {name: n-libnetwork-libnetwork-ep, namespace: default}
  spec: {node: n, orchestrator: libnetwork, workload: x, endpoint: ep, interfaceName: cali1}
- id: workload-endpoint-namespace
  kind: WorkloadEndpoint
  metadata: {name: n-docker-w-e}
  spec: {node: n, orchestrator: docker, workload: w, endpoint: e, interfaceName: cali1}
  errors:
  - 'metadata.namespace: Required value: namespace is not specified on namespaced resource'
- id: shape-and-meaning
  kind: HostEndpoint
  spec: {interfaceName: "eth 0", expectedIPs: 10.0.0.1, ports: [{name: "!", protocol: TCP, port: 70000}], profiles: [a, a]}
  errors:
  - 'spec.expectedIPs: Invalid value: "10.0.0.1": must be a list, not a string'
  - 'spec.ports[0].port: Invalid value: 70000: must be a whole number between 0 and 65535'
  - 'spec.node: Required value: node must be specified'
  - 'spec.interfaceName: Invalid value: "eth 0": must be an interface name: 1 to 15 letters, digits, ''_'', ''.'' or ''-''; or ''*'' for every interface'
  - 'spec.profiles[1]: Duplicate value: "a"'
