//! The rules of policies and profiles, as in Calico.
//!
//! A rule matches if all its conditions are true; an omitted or empty condition is always true. [`port`], [`protocol`] and [`cidr`] are the
//! values in rules. Ranges and selectors are kept as the operator wrote them. Validation checks them, and the enforcer parses them again.
//!
//! Code that depends on all conditions destructures [`Rule`], [`EntityRule`] and their parsed forms without `..`. A new condition then
//! causes a compile error there. Code that overlooked it would treat the rule as wider than it is.

use serde_json::{Map, Value};

use crate::labels::Labels;
use crate::rule::port::Port;
use crate::rule::protocol::Protocol;
use crate::schema::{Shape, object, string_enum};

/// Upper limit for the networks in one list of a rule.
pub const NETS_MAX: usize = 256;

pub mod cidr;
pub mod domain;
pub mod interface;
pub mod options;
pub mod overlap;
pub mod port;
pub mod protocol;
pub mod verdict;

string_enum! {
    /// What a rule does with a matching packet.
    #[derive(Default, PartialOrd, Ord, Hash)]
    pub enum Action {
        /// Accepts the packet for this endpoint and direction.
        Allow,
        /// Drops the packet.
        #[default]
        Deny,
        /// Writes a line to the kernel log, and continues with the next rule.
        Log,
        /// Skips the rest of the tier or of the profile.
        Pass,
    } or Error
}

impl std::fmt::Display for Action {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(self.as_str())
    }
}

object! {
    /// A rule. It matches a packet if all its conditions are true. An omitted condition is always true.
    pub struct Rule {
        /// What happens to a matching packet. Allow accepts it and Deny drops it. Log writes a line to the kernel log and continues
        /// with the next rule. Pass skips the rest of the tier, or of the profile.
        "action" => action: Action,
        /// Matches only packets of this IP version: 4 or 6.
        "ipVersion" => ip_version: Option<u8>,
        /// Matches only packets of this protocol: TCP, UDP, ICMP, ICMPv6, SCTP, UDPLite, or a number from 1 to 255.
        "protocol" => protocol: Option<Protocol>,
        /// Matches only this ICMP type and code. The protocol must be ICMP or ICMPv6.
        "icmp" => icmp: Option<Icmp>,
        /// Matches packets of all protocols but this one.
        "notProtocol" => not_protocol: Option<Protocol>,
        /// Matches all packets except for this ICMP type and code.
        "notICMP" => not_icmp: Option<Icmp>,
        /// Conditions for the source of the packet.
        "source" => source: EntityRule,
        /// Conditions for the destination of the packet.
        "destination" => destination: EntityRule,
        /// Conditions for HTTP requests. Policies that are enforced cannot have them, because the kernel does not read HTTP.
        "http" => http: Option<Map<String, Value>>,
        /// Annotations of the rule.
        "metadata" => metadata: Option<RuleMetadata>,
    }

    /// An ICMP type, and optionally a code.
    #[derive(Copy, Eq)]
    pub struct Icmp {
        /// The ICMP type, from 0 to 254. An echo request has type 8, or 128 for ICMPv6.
        "type" => r#type: Option<u8> as Shape::Integer(0, 254),
        /// The ICMP code, from 0 to 255. It needs a type.
        "code" => code: Option<u8>,
    }

    /// Conditions for the source or the destination. A packet must match one item of each list, and no item of the lists whose
    /// names begin with "not".
    pub struct EntityRule {
        /// Address ranges, for example 192.0.2.0/24. All ranges of a rule must have the same IP version.
        #[if_empty(Warn)]
        "nets" => nets: Vec<String>,
        /// Matches the addresses of all endpoints and network sets with these labels, for example: role == 'database'.
        "selector" => selector: String,
        /// Restricts the selector to endpoints and sets in these namespaces; global() selects those without a namespace.
        "namespaceSelector" => namespace_selector: String,
        /// A Kubernetes service. Policies that are enforced cannot have it, because there are no services here.
        "services" => services: Option<ServiceMatch>,
        /// Ports: numbers, ranges such as "8000:8080", or names of endpoint ports. The rule needs a protocol with ports.
        #[if_empty(Warn)]
        "ports" => ports: Vec<Port>,
        /// Matches no packet with an address in these ranges.
        "notNets" => not_nets: Vec<String>,
        /// Matches no packet with an address of these endpoints and network sets.
        "notSelector" => not_selector: String,
        /// Matches no packet with these ports.
        "notPorts" => not_ports: Vec<Port>,
        /// Matches the addresses of workload endpoints with these service accounts.
        "serviceAccounts" => service_accounts: Option<ServiceAccountMatch>,
        /// Interfaces of the host, as names or as prefixes such as "wg*": for the source where the packet arrives, for the destination
        /// where it leaves. An ingress rule with interfaces of the destination matches only forwarded packets, and so does an egress
        /// rule with those of the source. Calico lacks this field.
        #[if_empty(Warn)]
        "interfaces" => interfaces: Vec<String>,
        /// DNS names, in an Allow rule for the host's own connections. The destination of an egress rule can have exact names and
        /// patterns such as "*.example.org", as in Calico Enterprise; it matches the addresses in the responses of the host's
        /// resolvers. The source of an ingress rule can have exact names, which the host looks up regularly. Open Calico lacks this field.
        "domains" => domains: Vec<String>,
    }

    /// A Kubernetes service.
    #[derive(Eq)]
    pub struct ServiceMatch {
        /// The name of the service.
        "name" => name: String,
        /// The namespace of the service.
        "namespace" => namespace: String,
    }

    /// Service accounts by name and by label. Both conditions must be true.
    #[derive(Eq)]
    pub struct ServiceAccountMatch {
        /// The names of service accounts.
        #[if_empty(Warn)]
        "names" => names: Vec<String>,
        /// Selects service accounts by their labels.
        "selector" => selector: String,
    }

    /// The metadata of a rule.
    #[derive(Eq)]
    pub struct RuleMetadata {
        /// Annotations. Six have an effect: appliance/reject: "true" makes a Deny rule answer with an error,
        /// appliance/limit: 6/30s limits the new connections that an Allow rule accepts from each address,
        /// appliance/past-docker: "true" lets the forwarded connections of an Allow rule pass the FORWARD policy of Docker,
        /// appliance/except: "true" makes notSelector exclude addresses even if another object of the selector has them,
        /// appliance/before-nat: "true" compares the nets and ports of the destination with what the client has dialled, and
        /// appliance/expires: 2027-03-01T18:00:00Z ends the rule.
        "annotations" => annotations: Labels,
    }
}

impl Rule {
    /// A rule without conditions.
    pub fn new(action: Action) -> Rule {
        Rule { action, ..Rule::default() }
    }

    /// Whether it matches only the addresses of DNS names.
    pub fn has_domains(&self) -> bool {
        !self.source.domains.is_empty() || !self.destination.domains.is_empty()
    }

    /// Whether it matches only at certain interfaces.
    pub fn has_interfaces(&self) -> bool {
        !self.source.interfaces.is_empty() || !self.destination.interfaces.is_empty()
    }
}
