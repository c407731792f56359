# Policies and profiles.
# `$repeat: [text, n]` repeats a text n times. `$times: [item, n]` is a list of n items, with `#` as the number of the item.
# A case without `errors` is valid. All errors are listed with their exact text.
- id: calico/duplicate-types
  kind: GlobalNetworkPolicy
  spec: {types: [Ingress, Ingress]}
  errors:
  - 'spec.types[1]: Duplicate value: "Ingress"'
- id: calico/unknown-type
  kind: GlobalNetworkPolicy
  spec: {types: [ingress]}
  errors:
  - 'spec.types[0]: Unsupported value: "ingress": supported values: "Ingress", "Egress"'
- id: calico/unknown-type
  kind: GlobalNetworkPolicy
  spec: {types: [Foo]}
  errors:
  - 'spec.types[0]: Unsupported value: "Foo": supported values: "Ingress", "Egress"'
- id: calico/empty-types
  kind: GlobalNetworkPolicy
  spec: {types: []}

# Valid in Calico, but this version does not enforce these policies.
- id: calico/pre-dnat
  kind: GlobalNetworkPolicy
  spec: {preDNAT: true, applyOnForward: true, ingress: [{action: Allow}]}
- id: calico/needs-apply-on-forward
  kind: GlobalNetworkPolicy
  spec: {preDNAT: true}
  errors:
  - 'spec.applyOnForward: Invalid value: false: applyOnForward must be true if either preDNAT or doNotTrack is true'
- id: calico/needs-apply-on-forward
  kind: GlobalNetworkPolicy
  spec: {doNotTrack: true}
  errors:
  - 'spec.applyOnForward: Invalid value: false: applyOnForward must be true if either preDNAT or doNotTrack is true'
- id: calico/pre-dnat-and-untracked
  kind: GlobalNetworkPolicy
  spec: {preDNAT: true, doNotTrack: true, applyOnForward: true}
  errors:
  - 'spec.preDNAT: Forbidden: preDNAT and doNotTrack cannot both be true'
- id: calico/pre-dnat-with-egress
  kind: GlobalNetworkPolicy
  spec: {preDNAT: true, applyOnForward: true, egress: [{action: Allow}]}
  errors:
  - 'spec.egress: Forbidden: preDNAT policy cannot have any egress rules'
- id: calico/pre-dnat-with-egress
  kind: GlobalNetworkPolicy
  spec: {preDNAT: true, applyOnForward: true, types: [Ingress, Egress]}
  errors:
  - 'spec.types: Forbidden: preDNAT policy cannot have ''Egress'' type'
- id: calico/untracked-with-egress
  kind: GlobalNetworkPolicy
  spec: {doNotTrack: true, applyOnForward: true, egress: [{action: Allow}]}
- id: apply-on-forward
  kind: GlobalNetworkPolicy
  spec: {applyOnForward: true, ingress: [{action: Allow}]}
- id: calico/rule-count
  kind: GlobalNetworkPolicy
  spec: {ingress: {$times: [{action: Allow}, 1024]}, egress: {$times: [{action: Allow}, 1024]}}
- id: calico/rule-count
  kind: GlobalNetworkPolicy
  spec: {ingress: {$times: [{action: Allow}, 1025]}}
  errors:
  - 'spec.ingress: Too long: must have at most 1024 items, has 1025; move the others to a second policy'
- id: calico/rule-count
  kind: GlobalNetworkPolicy
  spec: {egress: {$times: [{action: Allow}, 1025]}}
  errors:
  - 'spec.egress: Too long: must have at most 1024 items, has 1025; move the others to a second policy'
- id: calico/policy-name
  kind: GlobalNetworkPolicy
  metadata: {name: a}
  spec: {}
- id: calico/policy-name
  kind: GlobalNetworkPolicy
  metadata: {name: a.b}
  spec: {}
- id: calico/invalid-policy-name
  kind: GlobalNetworkPolicy
  metadata: {name: a.b.c}
  spec: {}
  errors:
  - 'metadata.name: Invalid value: "a.b.c": name must consist of lower case alphanumeric characters or ''-'', with at most one ''.'' (regex: [a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)?)'
- id: calico/invalid-policy-name
  kind: GlobalNetworkPolicy
  metadata: {name: A}
  spec: {}
  errors:
  - 'metadata.name: Invalid value: "A": name must consist of lower case alphanumeric characters or ''-'', with at most one ''.'' (regex: [a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)?)'
- id: calico/invalid-policy-name
  kind: GlobalNetworkPolicy
  metadata: {name: a_b}
  spec: {}
  errors:
  - 'metadata.name: Invalid value: "a_b": name must consist of lower case alphanumeric characters or ''-'', with at most one ''.'' (regex: [a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)?)'
- id: calico/invalid-policy-name
  kind: GlobalNetworkPolicy
  metadata: {name: "-a"}
  spec: {}
  errors:
  - 'metadata.name: Invalid value: "-a": name must consist of lower case alphanumeric characters or ''-'', with at most one ''.'' (regex: [a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)?)'
- id: calico/invalid-policy-name
  kind: GlobalNetworkPolicy
  metadata: {name: a-}
  spec: {}
  errors:
  - 'metadata.name: Invalid value: "a-": name must consist of lower case alphanumeric characters or ''-'', with at most one ''.'' (regex: [a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)?)'
- id: calico/invalid-policy-name
  kind: GlobalNetworkPolicy
  metadata: {name: a..b}
  spec: {}
  errors:
  - 'metadata.name: Invalid value: "a..b": name must consist of lower case alphanumeric characters or ''-'', with at most one ''.'' (regex: [a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)?)'
- id: calico/order
  kind: GlobalNetworkPolicy
  spec: {order: -1.5}
- id: calico/order
  kind: GlobalNetworkPolicy
  spec: {order: 0}
- id: calico/order
  kind: GlobalNetworkPolicy
  spec: {order: 1e9}
- id: calico/order
  kind: GlobalNetworkPolicy
  spec: {order: null}
- id: order-is-a-number
  kind: GlobalNetworkPolicy
  spec: {order: "10"}
  errors:
  - 'spec.order: Invalid value: "10": must be a number, not a string'
- id: calico/performance-hints
  kind: GlobalNetworkPolicy
  spec: {performanceHints: [AssumeNeededOnEveryNode]}
- id: calico/performance-hints
  kind: GlobalNetworkPolicy
  spec: {performanceHints: [Foo]}
  errors:
  - 'spec.performanceHints[0]: Unsupported value: "Foo": supported values: "AssumeNeededOnEveryNode"'
- id: calico/performance-hints
  kind: GlobalNetworkPolicy
  spec: {performanceHints: [AssumeNeededOnEveryNode, AssumeNeededOnEveryNode]}
  errors:
  - 'spec.performanceHints[1]: Duplicate value: "AssumeNeededOnEveryNode"'
- id: policy-selectors
  kind: GlobalNetworkPolicy
  spec: {selector: "global()"}
  errors:
  - 'spec.selector: Forbidden: global() can only be used in an EntityRule namespaceSelector, which is that of a rule''s source or destination'
- id: policy-selectors
  kind: GlobalNetworkPolicy
  spec: {selector: "a == 'all()' && has(b)", namespaceSelector: "all()", serviceAccountSelector: "has(x)"}
- id: policy-selectors
  kind: GlobalNetworkPolicy
  spec: {namespaceSelector: "global() && has(a)"}
  errors:
  - 'spec.namespaceSelector: Forbidden: global() can only be used in an EntityRule namespaceSelector, which is that of a rule''s source or destination'
- id: policy-selectors
  kind: GlobalNetworkPolicy
  spec: {serviceAccountSelector: "%"}
  errors:
  - 'spec.serviceAccountSelector: Invalid value: "%": invalid selector at byte 0: unexpected character ''%'''
- id: policy-selectors
  kind: GlobalNetworkPolicy
  spec: {selector: {$repeat: [" ", 1025]}}
  errors:
  - 'spec.selector: Too long: must have at most 1024 characters, has 1025; give the objects a common label'
- id: policy-tier
  kind: GlobalNetworkPolicy
  spec: {tier: security}
- id: policy-tier
  kind: GlobalNetworkPolicy
  spec: {tier: "a.b"}
  errors:
  - 'spec.tier: Invalid value: "a.b": name must consist of lower case alphanumeric characters or ''-'' (regex: [a-z0-9]([-a-z0-9]*[a-z0-9])?)'
- id: policy-namespace
  kind: GlobalNetworkPolicy
  metadata: {namespace: a}
  spec: {}
  errors:
  - 'metadata.namespace: Forbidden: namespace should not be specified for a non-namespaced resource. GlobalNetworkPolicy is not a namespaced resource'
- id: profile
  kind: Profile
  spec: {ingress: [{action: Pass}], egress: [{action: Allow, protocol: tcp}]}
  errors:
  - 'spec.egress[0].protocol: Unsupported value: "tcp": protocol name invalid: supported values: "TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite", or a number between 1 and 255'
- id: profile
  kind: Profile
  spec: {labelsToApply: {a: b, x.y/Z: ""}}
- id: profile
  kind: Profile
  spec: {labelsToApply: {"a b": "c d"}}
  errors:
  - 'spec.labelsToApply[a b]: Invalid value: "a b": name part of the key must consist of alphanumeric characters, ''-'', ''_'' or ''.'', with an alphanumeric character at each end'
  - 'spec.labelsToApply[a b]: Invalid value: "c d": value must consist of alphanumeric characters, ''-'', ''_'' or ''.'', with an alphanumeric character at each end'
- id: profile-name
  kind: Profile
  metadata: {name: PROF}
  spec: {}
- id: profile-name
  kind: Profile
  metadata: {name: a/b}
  spec: {}
  errors:
  - 'metadata.name: Invalid value: "a/b": name must consist of alphanumeric characters, ''-'', ''_'' or ''.'', and begin with an alphanumeric character (regex: [a-zA-Z0-9][a-zA-Z0-9_.-]*)'
