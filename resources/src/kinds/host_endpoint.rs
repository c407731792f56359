//! HostEndpoint: one interface of a host, or all interfaces, to which policy applies.

use super::definition::{Cell, KindInfo, NAME, Writers, always, wide};
use super::{Definition, kind};
use crate::kinds::metadata::refuse_namespace_label;
use crate::rule::interface;
use crate::rule::protocol::Protocol;
use crate::schema::object;
use crate::validate::{Checker, check_port, is_address, name};

/// The interface name for all interfaces of the host without an endpoint of their own.
pub const ANY_INTERFACE: &str = "*";

/// The label of the endpoint of a [protected host](crate::protection). Its value is `true`.
pub const PROTECTED: &str = "appliance/protected";

kind! {
    /// An interface of a host on which policy is enforced. An interface with a host endpoint accepts only the failsafe ports
    /// and what a policy or a profile allows. The endpoint that "ctl protect" writes has the label appliance/protected: it leaves
    /// out lo, and its policies also decide about the ports that containers publish.
    HostEndpoint {
        /// The interface, its addresses, profiles and ports.
        spec: HostEndpointSpec,
    }
}

impl Definition for HostEndpoint {
    const INFO: KindInfo = KindInfo {
        name: "HostEndpoint",
        plural: "hostendpoints",
        short_names: &["hep", "heps"],
        ctl_names: &["hep", "heps"],
        name_rule: name::endpoint,
        writers: Writers::Operators,
        kubectl_columns: &[
            always("Node", Cell::Value("/spec/node")),
            always("Interface", Cell::Value("/spec/interfaceName")),
        ],
        ctl_columns: &[
            NAME,
            always("NODE", Cell::Value("/spec/node")),
            wide("INTERFACE", Cell::Value("/spec/interfaceName")),
            wide("IPS", Cell::Value("/spec/expectedIPs")),
            wide("PROFILES", Cell::Value("/spec/profiles")),
        ],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        refuse_namespace_label(checker, &Self::INFO, &self.metadata);
        check_protection(checker, self);

        let spec = &self.spec;
        if spec.node.is_empty() {
            checker.required("spec.node", "node must be specified");
        } else {
            checker.text("spec.node", &spec.node, name::subdomain);
        }
        if spec.interface_name != ANY_INTERFACE {
            checker.optional_text("spec.interfaceName", &spec.interface_name, |text| {
                name::interface(text)
                    .map_err(|reason| format!("{reason}; or '{ANY_INTERFACE}' for every interface"))
            });
        }
        if spec.interface_name.is_empty() && spec.expected_ips.is_empty() {
            checker.required("spec", "at least one of interfaceName or expectedIPs must be specified");
        }

        checker.unique_texts("spec.expectedIPs", &spec.expected_ips, is_address);
        checker.unique_texts("spec.profiles", &spec.profiles, name::endpoint);
        for (index, port) in spec.ports.iter().enumerate() {
            let path = format!("spec.ports[{index}]");
            // Two ports may have the same name. Then the name in a rule means both.
            checker.text(&format!("{path}.name"), &port.name, name::port);
            check_port(checker, &path, port.protocol, port.port);
        }
    }
}

object! {
    /// The interface, its addresses, profiles and ports.
    pub struct HostEndpointSpec {
        /// The name of the node to which the interface belongs.
        "node" => node: String,
        /// The name of the interface, for example eth0, or * for all interfaces without an endpoint of their own. If it is
        /// omitted, the interface is found by its addresses.
        "interfaceName" => interface_name: String,
        /// The addresses of the interface. A selector in a rule stands for the addresses of the endpoints that it selects. If they
        /// are omitted, the host reports its addresses.
        "expectedIPs" => expected_ips: Vec<String>,
        /// The names of profiles. Their rules apply, in this order, to packets for which no policy decides.
        "profiles" => profiles: Vec<String>,
        /// Names for ports of the endpoint. Rules can use the names.
        "ports" => ports: Vec<EndpointPort>,
        /// For a protected host: the bridges of its guests, as names or as prefixes such as "vmbr*". Those of Docker, Podman,
        /// libvirt, LXC, LXD and Incus need no entry. Calico lacks this field.
        "guestBridges" => guest_bridges: Vec<String>,
    }

    /// A port with a name.
    pub struct EndpointPort {
        /// The name of the port in rules.
        "name" => name: String,
        /// The protocol: TCP, UDP or SCTP.
        "protocol" => protocol: Protocol,
        /// The port number.
        "port" => port: u16,
    }
}

/// The label for observing a protected host. With the value `true`, the endpoint denies nothing, and the host records what it would deny.
pub const OBSERVE: &str = "appliance/observe";

impl HostEndpoint {
    /// Whether it only records what it would deny.
    pub fn is_observed(&self) -> bool {
        self.is_protected() && self.metadata.labels.get(OBSERVE).is_some_and(|value| value == "true")
    }

    /// Whether this is the endpoint of a protected host.
    pub fn is_protected(&self) -> bool {
        self.metadata.labels.contains_key(PROTECTED)
    }
}

/// Checks the label `PROTECTED`, and `guestBridges`, which only a protected host may have.
fn check_protection(checker: &mut Checker, endpoint: &HostEndpoint) {
    let (path, bridges) = ("spec.guestBridges", &endpoint.spec.guest_bridges);
    let Some(value) = endpoint.metadata.labels.get(PROTECTED) else {
        if !bridges.is_empty() {
            checker.forbidden(path, format!("needs the label {PROTECTED}"));
        }
        return;
    };
    checker.at_most(path, bridges.len(), interface::PATTERNS_MAX, "use a prefix such as vmbr*");
    checker.unique_texts(path, bridges, name::interface_pattern);
    if value != "true" || endpoint.spec.interface_name != ANY_INTERFACE {
        let reason = format!("must be \"true\", and needs the interfaceName '{ANY_INTERFACE}'");
        checker.invalid(&format!("metadata.labels[{PROTECTED}]"), value.as_str(), reason);
    }
}
