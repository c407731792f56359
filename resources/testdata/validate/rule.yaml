# Rules. Each case is the only ingress or egress rule of a policy.
# `$repeat: [text, n]` repeats a text n times. `$times: [item, n]` is a list of n items, with `#` as the number of the item.
# A case without `errors` is valid. All errors are listed with their exact text.
- id: calico/unknown-action
  rule: {action: allow}
  errors:
  - 'spec.ingress[0].action: Unsupported value: "allow": supported values: "Allow", "Deny", "Log", "Pass"'
- id: calico/unknown-action
  rule: {action: ALLOW}
  errors:
  - 'spec.ingress[0].action: Unsupported value: "ALLOW": supported values: "Allow", "Deny", "Log", "Pass"'
- id: calico/unknown-action
  rule: {action: ""}
  errors:
  - 'spec.ingress[0].action: Unsupported value: "": supported values: "Allow", "Deny", "Log", "Pass"'
- id: calico/unknown-action
  rule: {}
  errors:
  - 'spec.ingress[0].action: Required value: one of "Allow", "Deny", "Log", "Pass" is needed'
- id: calico/ip-version
  rule: {action: Allow, ipVersion: 4}
- id: calico/ip-version
  rule: {action: Allow, ipVersion: 6}
- id: calico/unknown-ip-version
  rule: {action: Allow, ipVersion: 0}
  errors:
  - 'spec.ingress[0].ipVersion: Unsupported value: 0: supported values: 4, 6'
- id: calico/unknown-ip-version
  rule: {action: Allow, ipVersion: 5}
  errors:
  - 'spec.ingress[0].ipVersion: Unsupported value: 5: supported values: 4, 6'
- id: calico/unknown-ip-version
  rule: {action: Allow, ipVersion: 7}
  errors:
  - 'spec.ingress[0].ipVersion: Unsupported value: 7: supported values: 4, 6'
- id: calico/protocol-name
  rule: {action: Allow, protocol: TCP}
- id: calico/protocol-name
  rule: {action: Allow, protocol: UDP}
- id: calico/protocol-name
  rule: {action: Allow, protocol: ICMP}
- id: calico/protocol-name
  rule: {action: Allow, protocol: ICMPv6}
- id: calico/protocol-name
  rule: {action: Allow, protocol: SCTP}
- id: calico/protocol-name
  rule: {action: Allow, protocol: UDPLite}
- id: calico/unknown-protocol-name
  rule: {action: Allow, protocol: tcp}
  errors:
  - 'spec.ingress[0].protocol: Unsupported value: "tcp": protocol name invalid: supported values: "TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite", or a number between 1 and 255'
- id: calico/unknown-protocol-name
  rule: {action: Allow, protocol: Tcp}
  errors:
  - 'spec.ingress[0].protocol: Unsupported value: "Tcp": protocol name invalid: supported values: "TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite", or a number between 1 and 255'
- id: calico/unknown-protocol-name
  rule: {action: Allow, protocol: icmpv6}
  errors:
  - 'spec.ingress[0].protocol: Unsupported value: "icmpv6": protocol name invalid: supported values: "TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite", or a number between 1 and 255'
- id: calico/unknown-protocol-name
  rule: {action: Allow, protocol: udplite}
  errors:
  - 'spec.ingress[0].protocol: Unsupported value: "udplite": protocol name invalid: supported values: "TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite", or a number between 1 and 255'
- id: calico/unknown-protocol-name
  rule: {action: Allow, protocol: GRE}
  errors:
  - 'spec.ingress[0].protocol: Unsupported value: "GRE": protocol name invalid: supported values: "TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite", or a number between 1 and 255'
- id: calico/unknown-protocol-name
  rule: {action: Allow, protocol: foo}
  errors:
  - 'spec.ingress[0].protocol: Unsupported value: "foo": protocol name invalid: supported values: "TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite", or a number between 1 and 255'
- id: calico/protocol-number
  rule: {action: Allow, protocol: 1}
- id: calico/protocol-number
  rule: {action: Allow, protocol: 255}
- id: calico/protocol-number
  rule: {action: Allow, protocol: "255"}
- id: calico/protocol-zero
  rule: {action: Allow, protocol: 0}
  errors:
  - 'spec.ingress[0].protocol: Invalid value: 0: protocol number must be between 1 and 255'
- id: calico/protocol-zero
  rule: {action: Allow, protocol: "0"}
  errors:
  - 'spec.ingress[0].protocol: Invalid value: 0: protocol number must be between 1 and 255'
- id: calico/protocol-number-too-large
  rule: {action: Allow, protocol: 256}
  errors:
  - 'spec.ingress[0].protocol: Invalid value: 256: protocol number must be between 1 and 255'
- id: calico/protocol-string-too-large
  rule: {action: Allow, protocol: "256"}
  errors:
  - 'spec.ingress[0].protocol: Unsupported value: "256": protocol name invalid: supported values: "TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite", or a number between 1 and 255'
- id: calico/protocol-and-not-protocol
  rule: {action: Allow, protocol: TCP, notProtocol: UDP}
- id: calico/icmp-with-ipv6
  rule: {action: Allow, ipVersion: 6, protocol: ICMP}
  errors:
  - 'spec.ingress[0].protocol: Invalid value: "ICMP": protocol ICMP requires ipVersion 4; for IPv6 it is ICMPv6'
- id: calico/icmp-with-ipv6
  rule: {action: Allow, ipVersion: 6, protocol: 1}
  errors:
  - 'spec.ingress[0].protocol: Invalid value: 1: protocol ICMP requires ipVersion 4; for IPv6 it is ICMPv6'
- id: calico/icmp-with-ipv6
  rule: {action: Allow, ipVersion: 6, notProtocol: ICMP}
  errors:
  - 'spec.ingress[0].notProtocol: Invalid value: "ICMP": protocol ICMP requires ipVersion 4; for IPv6 it is ICMPv6'
- id: calico/icmp-with-ipv6
  rule: {action: Allow, ipVersion: 6, notProtocol: 1}
  errors:
  - 'spec.ingress[0].notProtocol: Invalid value: 1: protocol ICMP requires ipVersion 4; for IPv6 it is ICMPv6'
- id: calico/icmpv6-with-ipv4
  rule: {action: Allow, ipVersion: 4, protocol: ICMPv6}
  errors:
  - 'spec.ingress[0].protocol: Invalid value: "ICMPv6": protocol ICMPv6 requires ipVersion 6; for IPv4 it is ICMP'
- id: calico/icmpv6-with-ipv4
  rule: {action: Allow, ipVersion: 4, protocol: 58}
  errors:
  - 'spec.ingress[0].protocol: Invalid value: 58: protocol ICMPv6 requires ipVersion 6; for IPv4 it is ICMP'
- id: calico/icmpv6-with-ipv4
  rule: {action: Allow, ipVersion: 4, notProtocol: ICMPv6}
  errors:
  - 'spec.ingress[0].notProtocol: Invalid value: "ICMPv6": protocol ICMPv6 requires ipVersion 6; for IPv4 it is ICMP'
- id: calico/icmpv6-with-ipv4
  rule: {action: Allow, ipVersion: 4, notProtocol: 58}
  errors:
  - 'spec.ingress[0].notProtocol: Invalid value: 58: protocol ICMPv6 requires ipVersion 6; for IPv4 it is ICMP'
- id: calico/icmp-without-ip-version
  rule: {action: Allow, protocol: ICMP}
- id: calico/icmp-type
  rule: {action: Allow, protocol: ICMP, icmp: {type: 8}}
- id: calico/icmp-type
  rule: {action: Allow, protocol: ICMPv6, icmp: {type: 8}}
- id: calico/icmp-type
  rule: {action: Allow, protocol: 1, icmp: {type: 8}}
- id: calico/icmp-type
  rule: {action: Allow, protocol: 58, icmp: {type: 8}}
- id: calico/icmp-type-needs-icmp
  rule: {action: Allow, icmp: {type: 8}}
  errors:
  - 'spec.ingress[0].icmp: Forbidden: ICMP fields require protocol to be ICMP or ICMPv6'
- id: calico/icmp-type-needs-icmp
  rule: {action: Allow, protocol: TCP, icmp: {type: 8}}
  errors:
  - 'spec.ingress[0].icmp: Forbidden: ICMP fields require protocol to be ICMP or ICMPv6'
- id: calico/not-icmp-without-protocol
  rule: {action: Allow, notICMP: {type: 8}}
- id: calico/icmp-type-bounds
  rule: {action: Allow, protocol: ICMP, icmp: {type: 0}}
- id: calico/icmp-type-bounds
  rule: {action: Allow, protocol: ICMP, icmp: {type: 254}}
- id: calico/icmp-type-out-of-range
  rule: {action: Allow, protocol: ICMP, icmp: {type: 255}}
  errors:
  - 'spec.ingress[0].icmp.type: Invalid value: 255: must be a whole number between 0 and 254'
- id: calico/icmp-type-out-of-range
  rule: {action: Allow, protocol: ICMP, icmp: {type: -1}}
  errors:
  - 'spec.ingress[0].icmp.type: Invalid value: -1: must be a whole number between 0 and 254'
- id: calico/icmp-code-bounds
  rule: {action: Allow, protocol: ICMP, icmp: {type: 3, code: 0}}
- id: calico/icmp-code-bounds
  rule: {action: Allow, protocol: ICMP, icmp: {type: 3, code: 255}}
- id: calico/icmp-code-out-of-range
  rule: {action: Allow, protocol: ICMP, icmp: {type: 3, code: 256}}
  errors:
  - 'spec.ingress[0].icmp.code: Invalid value: 256: must be a whole number between 0 and 255'
- id: calico/icmp-code-needs-type
  rule: {action: Allow, protocol: ICMP, icmp: {code: 1}}
  errors:
  - 'spec.ingress[0].icmp.code: Invalid value: 1: ICMP code specified without an ICMP type'
- id: calico/icmp-code-needs-type
  rule: {action: Allow, notICMP: {code: 1}}
  errors:
  - 'spec.ingress[0].notICMP.code: Invalid value: 1: ICMP code specified without an ICMP type'
- id: calico/empty-icmp
  rule: {action: Allow, protocol: ICMP, icmp: {}}
- id: calico/ports-and-ranges
  rule: {action: Allow, protocol: TCP, destination: {ports: [80, "81", "80:90", "80:80"]}}
- id: calico/ports-and-ranges
  rule: {action: Allow, protocol: UDP, destination: {ports: [80, "81", "80:90", "80:80"]}}
- id: calico/ports-and-ranges
  rule: {action: Allow, protocol: SCTP, destination: {ports: [80, "81", "80:90", "80:80"]}}
- id: calico/ports-and-ranges
  rule: {action: Allow, protocol: 6, destination: {ports: [80, "81", "80:90", "80:80"]}}
- id: calico/ports-and-ranges
  rule: {action: Allow, protocol: 17, destination: {ports: [80, "81", "80:90", "80:80"]}}
- id: calico/ports-and-ranges
  rule: {action: Allow, protocol: 132, destination: {ports: [80, "81", "80:90", "80:80"]}}
- id: calico/port-zero
  rule: {action: Allow, protocol: TCP, destination: {ports: [0]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: 0: port range invalid, port number must be between 1 and 65535'
- id: calico/port-zero
  rule: {action: Allow, protocol: TCP, source: {notPorts: ["0:10"]}}
  errors:
  - 'spec.ingress[0].source.notPorts[0]: Invalid value: "0:10": port range invalid, port number must be between 1 and 65535'
- id: calico/port-too-large
  rule: {action: Allow, protocol: TCP, destination: {ports: [65536]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: 65536: port range invalid, port number must be between 1 and 65535'
- id: calico/port-too-large
  rule: {action: Allow, protocol: TCP, destination: {ports: ["1:65536"]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: "1:65536": invalid maximum port number in range (1:65536)'
- id: calico/reversed-port-range
  rule: {action: Allow, protocol: TCP, destination: {ports: ["90:80"]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: "90:80": minimum port number (90) is greater than maximum port number (80) in port range'
- id: calico/malformed-port
  rule: {action: Allow, protocol: TCP, destination: {ports: ["1:2:3", "1,3", "", "a b", "a!"]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: "1:2:3": invalid port range (1:2:3)'
  - 'spec.ingress[0].destination.ports[1]: Invalid value: "1,3": invalid name for named port: write a list such as [80, 443], and the protocol in its own field'
  - 'spec.ingress[0].destination.ports[2]: Invalid value: "": invalid name for named port: use 1 to 128 letters, digits, ''_'', ''.'' or ''-'''
  - 'spec.ingress[0].destination.ports[3]: Invalid value: "a b": invalid name for named port: use 1 to 128 letters, digits, ''_'', ''.'' or ''-'''
  - 'spec.ingress[0].destination.ports[4]: Invalid value: "a!": invalid name for named port: use 1 to 128 letters, digits, ''_'', ''.'' or ''-'''
- id: calico/malformed-port
  rule: {action: Allow, protocol: TCP, destination: {ports: [{$repeat: [a, 129]}]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa": invalid name for named port: use 1 to 128 letters, digits, ''_'', ''.'' or ''-'''
- id: calico/named-ports
  rule: {action: Allow, protocol: TCP, destination: {ports: [http, A_b.c-d, {$repeat: [a, 128]}]}}
- id: calico/named-port-without-protocol
  rule: {action: Allow, destination: {ports: [http]}}
- id: calico/port-needs-protocol
  rule: {action: Allow, destination: {ports: [80]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: 80: rules with port numbers need protocol TCP, UDP or SCTP'
- id: calico/port-needs-protocol
  rule: {action: Allow, destination: {notPorts: ["80:90"]}}
  errors:
  - 'spec.ingress[0].destination.notPorts[0]: Invalid value: "80:90": rules with port numbers need protocol TCP, UDP or SCTP'
- id: calico/port-needs-protocol
  rule: {action: Allow, source: {ports: [80]}}
  errors:
  - 'spec.ingress[0].source.ports[0]: Invalid value: 80: rules with port numbers need protocol TCP, UDP or SCTP'
- id: calico/port-needs-protocol
  rule: {action: Allow, source: {notPorts: [80]}}
  errors:
  - 'spec.ingress[0].source.notPorts[0]: Invalid value: 80: rules with port numbers need protocol TCP, UDP or SCTP'
- id: calico/mixed-ports-need-protocol
  rule: {action: Allow, destination: {ports: [http, 80]}}
  errors:
  - 'spec.ingress[0].destination.ports[1]: Invalid value: 80: rules with port numbers need protocol TCP, UDP or SCTP'
- id: calico/protocol-without-ports
  rule: {action: Allow, protocol: ICMP, destination: {ports: [http]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: "http": rules with ports need protocol TCP, UDP or SCTP'
- id: calico/protocol-without-ports
  rule: {action: Allow, protocol: ICMPv6, destination: {ports: [http]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: "http": rules with ports need protocol TCP, UDP or SCTP'
- id: calico/protocol-without-ports
  rule: {action: Allow, protocol: UDPLite, destination: {ports: [http]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: "http": rules with ports need protocol TCP, UDP or SCTP'
- id: calico/protocol-without-ports
  rule: {action: Allow, protocol: 2, destination: {ports: [http]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: "http": rules with ports need protocol TCP, UDP or SCTP'
- id: calico/protocol-without-ports
  rule: {action: Allow, protocol: 1, destination: {ports: [http]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: "http": rules with ports need protocol TCP, UDP or SCTP'
- id: calico/empty-ports
  rule: {action: Allow, protocol: ICMP, destination: {ports: []}}
- id: calico/port-count
  rule: {action: Allow, protocol: TCP, destination: {ports: {$times: ["1#", 50]}}}
- id: calico/port-count
  rule: {action: Allow, protocol: TCP, destination: {ports: {$times: ["1#", 51]}}}
  errors:
  - 'spec.ingress[0].destination.ports: Too long: must have at most 50 items, has 51; use ranges, or a second rule'
- id: calico/port-count
  rule: {action: Allow, protocol: TCP, source: {notPorts: {$times: ["1#", 51]}}}
  errors:
  - 'spec.ingress[0].source.notPorts: Too long: must have at most 50 items, has 51; use ranges, or a second rule'
- id: calico/ports-with-not-protocol
  rule: {action: Allow, notProtocol: TCP, destination: {ports: [80]}}
  errors:
  - 'spec.ingress[0].destination.ports[0]: Invalid value: 80: rules with port numbers need protocol TCP, UDP or SCTP'
- id: calico/nets
  rule: {action: Allow, source: {nets: [10.0.0.0/8, 10.0.0.1/32, 0.0.0.0/0]}}
- id: calico/nets
  rule: {action: Allow, source: {nets: ["fd00::/8", "::/0"]}}
- id: calico/net-with-host-bits
  rule: {action: Allow, source: {nets: [10.0.0.1/8]}}
  errors:
  - 'spec.ingress[0].source.nets[0]: Invalid value: "10.0.0.1/8": host bits are set, the CIDR is 10.0.0.0/8'
- id: calico/net-without-prefix-length
  rule: {action: Allow, source: {nets: [10.0.0.1]}}
  errors:
  - 'spec.ingress[0].source.nets[0]: Invalid value: "10.0.0.1": invalid CIDR: give the prefix length, 10.0.0.1/32'
- id: calico/net-without-prefix-length
  rule: {action: Allow, source: {notNets: ["fd00::1"]}}
  errors:
  - 'spec.ingress[0].source.notNets[0]: Invalid value: "fd00::1": invalid CIDR: give the prefix length, fd00::1/128'
- id: calico/malformed-net
  rule: {action: Allow, source: {nets: [foo, 10.0.0.0/33, "fd00::/129"]}}
  errors:
  - 'spec.ingress[0].source.nets[0]: Invalid value: "foo": must be an IPv4 or IPv6 CIDR'
  - 'spec.ingress[0].source.nets[1]: Invalid value: "10.0.0.0/33": must be an IPv4 or IPv6 CIDR'
  - 'spec.ingress[0].source.nets[2]: Invalid value: "fd00::/129": must be an IPv4 or IPv6 CIDR'
- id: calico/not-nets-exclude-everything
  rule: {action: Allow, source: {notNets: [0.0.0.0/0]}}
  errors:
  - 'spec.ingress[0].source.notNets[0]: Invalid value: "0.0.0.0/0": excluding all addresses would match nothing'
- id: calico/not-nets-exclude-everything
  rule: {action: Allow, destination: {notNets: ["0::0/0"]}}
  errors:
  - 'spec.ingress[0].destination.notNets[0]: Invalid value: "0::0/0": excluding all addresses would match nothing'
- id: calico/mixed-address-families
  rule: {action: Allow, source: {nets: [10.0.0.0/8, "fd00::/8"]}}
  errors:
  - 'spec.ingress[0].source.nets[1]: Invalid value: "fd00::/8": the rule has an IPv4 CIDR already; use a separate rule for each IP version'
- id: calico/mixed-address-families
  rule: {action: Allow, source: {nets: [10.0.0.0/8]}, destination: {notNets: ["fd00::/8"]}}
  errors:
  - 'spec.ingress[0].destination.notNets[0]: Invalid value: "fd00::/8": the rule has an IPv4 CIDR already; use a separate rule for each IP version'
- id: calico/nets-against-ip-version
  rule: {action: Allow, ipVersion: 4, source: {nets: ["fd00::/8"]}}
  errors:
  - 'spec.ingress[0].source.nets[0]: Invalid value: "fd00::/8": an IPv6 CIDR in a rule with ipVersion 4'
- id: calico/nets-against-ip-version
  rule: {action: Allow, ipVersion: 6, destination: {notNets: [10.0.0.0/8]}}
  errors:
  - 'spec.ingress[0].destination.notNets[0]: Invalid value: "10.0.0.0/8": an IPv4 CIDR in a rule with ipVersion 6'
- id: calico/duplicate-nets
  rule: {action: Allow, source: {nets: [10.0.0.0/8, 10.0.0.0/8]}}
  errors:
  - 'spec.ingress[0].source.nets[1]: Duplicate value: "10.0.0.0/8"'
- id: calico/net-count
  rule: {action: Allow, source: {nets: {$times: ["10.0.#.0/24", 256]}}}
- id: calico/net-count
  rule: {action: Allow, source: {nets: {$times: ["fd00:#::/32", 257]}}}
  errors:
  - 'spec.ingress[0].source.nets: Too long: must have at most 256 items, has 257; put them into a network set, and select it'
- id: calico/malformed-selector
  rule: {action: Allow, source: {selector: "a = b"}}
  errors:
  - 'spec.ingress[0].source.selector: Invalid value: "a = b": invalid selector at byte 2: unexpected character ''='''
- id: calico/malformed-selector
  rule: {action: Allow, source: {notSelector: "has("}}
  errors:
  - 'spec.ingress[0].source.notSelector: Invalid value: "has(": invalid selector at byte 0: has() needs a label name without quotes'
- id: calico/malformed-selector
  rule: {action: Allow, source: {namespaceSelector: "%"}}
  errors:
  - 'spec.ingress[0].source.namespaceSelector: Invalid value: "%": invalid selector at byte 0: unexpected character ''%'''
- id: calico/malformed-selector
  rule: {action: Allow, source: {serviceAccounts: {selector: "a"}}}
  errors:
  - 'spec.ingress[0].source.serviceAccounts.selector: Invalid value: "a": invalid selector at byte 1: expected an operator after the label, found the end'
- id: calico/global-in-selector
  rule: {action: Allow, source: {selector: "global()"}}
  errors:
  - 'spec.ingress[0].source.selector: Forbidden: global() can only be used in an EntityRule namespaceSelector, which is that of a rule''s source or destination'
- id: calico/global-in-selector
  rule: {action: Allow, source: {selector: "a == 'global('"}}
  errors:
  - 'spec.ingress[0].source.selector: Forbidden: global() can only be used in an EntityRule namespaceSelector, which is that of a rule''s source or destination'
- id: calico/global-in-not-selector
  rule: {action: Allow, source: {notSelector: "global()"}}
- id: calico/global-namespace-selector
  rule: {action: Allow, source: {namespaceSelector: "global()"}}
- id: calico/global-namespace-selector
  rule: {action: Allow, source: {namespaceSelector: " global( )"}}
- id: calico/global-in-an-expression
  rule: {action: Allow, source: {namespaceSelector: "global() || has(x)"}}
  errors:
  - 'spec.ingress[0].source.namespaceSelector: Invalid value: "global() || has(x)": global() cannot be combined with other expressions'
- id: calico/global-in-an-expression
  rule: {action: Allow, source: {namespaceSelector: "!global()"}}
  errors:
  - 'spec.ingress[0].source.namespaceSelector: Invalid value: "!global()": global() cannot be combined with other expressions'
- id: calico/global-in-an-expression
  rule: {action: Allow, source: {namespaceSelector: "has(x) && global()"}}
  errors:
  - 'spec.ingress[0].source.namespaceSelector: Invalid value: "has(x) && global()": global() cannot be combined with other expressions'
- id: calico/selector-length
  rule: {action: Allow, source: {selector: {$repeat: [" ", 1024]}}}
- id: calico/selector-length
  rule: {action: Allow, source: {selector: {$repeat: [" ", 1025]}}}
  errors:
  - 'spec.ingress[0].source.selector: Too long: must have at most 1024 characters, has 1025; give the objects a common label'
- id: calico/selector-token-length
  rule: {action: Allow, source: {selector: {$repeat: [a, 513]}}}
  errors:
  - 'spec.ingress[0].source.selector: Invalid value: "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa...: invalid selector at byte 0: label name is 513 bytes long, the limit is 512'

- id: excluded ports
  rule: {action: Allow, protocol: TCP, source: {notPorts: {$times: ["1#:2#", 24]}}, destination: {notPorts: {$times: ["3#:4#", 24]}}}
- id: excluded ports
  rule: {action: Allow, protocol: TCP, source: {notPorts: {$times: ["1#:2#", 24]}}, destination: {notPorts: {$times: ["3#:4#", 25]}}}
  errors:
  - 'spec.ingress[0]: Forbidden: the kernel cannot exclude so many port ranges in one rule: source.notPorts and destination.notPorts may have 48 ranges together (a port name or interfaces count as two, a single port as none)'

# All conditions for services and HTTP are refused, because the policies of these cases are enforced.
- id: calico/service-without-name
  egressRule: {action: Allow, destination: {services: {}}}
  errors:
  - 'spec.egress[0].destination.services: Required value: services must specify a service name'
  - 'spec.egress[0].destination.services: Forbidden: Kubernetes services are not supported; use nets, a selector or ports'
- id: calico/service-in-its-direction
  egressRule: {action: Allow, destination: {services: {name: a, namespace: b}}}
  errors:
  - 'spec.egress[0].destination.services: Forbidden: Kubernetes services are not supported; use nets, a selector or ports'
- id: calico/service-in-its-direction
  rule: {action: Allow, source: {services: {name: a, namespace: b}}}
  errors:
  - 'spec.ingress[0].source.services: Forbidden: Kubernetes services are not supported; use nets, a selector or ports'
- id: calico/service-in-the-other-direction
  egressRule: {action: Allow, source: {services: {name: a, namespace: b}}}
  errors:
  - 'spec.egress[0].source.services: Forbidden: Kubernetes services are not supported; use nets, a selector or ports'
- id: calico/service-in-the-other-direction
  rule: {action: Allow, destination: {services: {name: a, namespace: b}}}
  errors:
  - 'spec.ingress[0].destination.services: Forbidden: Kubernetes services are not supported; use nets, a selector or ports'
- id: calico/service-with-selector
  egressRule: {action: Allow, destination: {services: {name: a, namespace: b}, selector: has(x)}}
  errors:
  - 'spec.egress[0].destination.services: Forbidden: cannot specify Selector/NotSelector and Services on the same rule'
  - 'spec.egress[0].destination.services: Forbidden: Kubernetes services are not supported; use nets, a selector or ports'
- id: calico/service-with-destination-ports
  egressRule: {action: Allow, protocol: TCP, destination: {services: {name: a, namespace: b}, ports: [80]}}
  errors:
  - 'spec.egress[0].destination.services: Forbidden: ports and notPorts cannot be specified with services'
  - 'spec.egress[0].destination.services: Forbidden: Kubernetes services are not supported; use nets, a selector or ports'
- id: calico/service-with-source-ports
  rule: {action: Allow, protocol: TCP, source: {services: {name: a, namespace: b}, ports: [80]}}
  errors:
  - 'spec.ingress[0].source.services: Forbidden: Kubernetes services are not supported; use nets, a selector or ports'
- id: calico/service-without-namespace
  egressRule: {action: Allow, destination: {services: {name: a}}}
  errors:
  - 'spec.egress[0].destination.services: Forbidden: Kubernetes services are not supported; use nets, a selector or ports'
- id: calico/service-accounts
  rule: {action: Allow, source: {serviceAccounts: {names: [a, b], selector: "has(x)"}}}
- id: calico/service-accounts
  rule: {action: Allow, source: {serviceAccounts: {names: [a]}}}
- id: calico/http-with-deny
  rule: {action: Deny, http: {methods: [GET]}}
  errors:
  - 'spec.ingress[0].http: Forbidden: HTTP match is only valid on Allow rules'
  - 'spec.ingress[0].http: Forbidden: HTTP conditions cannot be enforced'
- id: calico/http-with-udp
  rule: {action: Allow, protocol: UDP, http: {methods: [GET]}}
  errors:
  - 'spec.ingress[0].http: Forbidden: rules with HTTP match must have protocol TCP or unset'
  - 'spec.ingress[0].http: Forbidden: HTTP conditions cannot be enforced'
- id: calico/http-in-egress
  egressRule: {action: Allow, http: {methods: [GET]}}
  errors:
  - 'spec.egress[0].http: Forbidden: HTTP conditions cannot be enforced'
- id: calico/http-path-exact-and-prefix
  rule: {action: Allow, http: {paths: [{exact: /a, prefix: /b}]}}
  errors:
  - 'spec.ingress[0].http: Forbidden: HTTP conditions cannot be enforced'
- id: calico/malformed-http-path
  rule: {action: Allow, http: {paths: [{exact: "a?"}]}}
  errors:
  - 'spec.ingress[0].http: Forbidden: HTTP conditions cannot be enforced'
- id: calico/duplicate-http-methods
  rule: {action: Allow, http: {methods: [GET, GET]}}
  errors:
  - 'spec.ingress[0].http: Forbidden: HTTP conditions cannot be enforced'
- id: rule-metadata
  rule: {action: Allow, metadata: {annotations: {note: "any text: at all", A/b: c}}}
- id: rule-metadata
  rule: {action: Allow, metadata: {annotations: {"a b": c}}}
  errors:
  - 'spec.ingress[0].metadata.annotations[a b]: Invalid value: "a b": name part of the key must consist of alphanumeric characters, ''-'', ''_'' or ''.'', with an alphanumeric character at each end'
- id: rule-metadata
  rule: {action: Allow, metadata: {annotations: {note: {$repeat: [x, 262144]}}}}
  errors:
  - 'spec.ingress[0].metadata.annotations: Too long: must have at most 262144 bytes, has 262148; shorten them, or use kubectl apply with --server-side'
- id: everything-at-once
  rule: {action: Allow, protocol: 0, icmp: {type: 1}, source: {nets: [foo], selector: "%", ports: [80]}, destination: {notNets: [0.0.0.0/0]}}
  errors:
  - 'spec.ingress[0].protocol: Invalid value: 0: protocol number must be between 1 and 255'
  - 'spec.ingress[0].icmp: Forbidden: ICMP fields require protocol to be ICMP or ICMPv6'
  - 'spec.ingress[0].source.nets[0]: Invalid value: "foo": must be an IPv4 or IPv6 CIDR'
  - 'spec.ingress[0].source.selector: Invalid value: "%": invalid selector at byte 0: unexpected character ''%'''
  - 'spec.ingress[0].source.ports[0]: Invalid value: 80: rules with ports need protocol TCP, UDP or SCTP'
  - 'spec.ingress[0].destination.notNets[0]: Invalid value: "0.0.0.0/0": excluding all addresses would match nothing'
