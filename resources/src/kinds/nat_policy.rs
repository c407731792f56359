//! NatPolicy: a port forward, or masquerading. This kind is not from Calico. [`crate::nat`] has its meaning.

use std::net::IpAddr;

use ipnet::IpNet;

use super::definition::{AGE, APPLIANCE, Cell, KindInfo, NAME, Writers, always};
use super::{Definition, kind};
use crate::expiry::{EXPIRES, Time};
use crate::rule::cidr::parse_net;
use crate::rule::interface::{ANY, PATTERNS_MAX};
use crate::schema::{Shape, object};
use crate::validate::{Checker, is_exact_net, name};

/// Upper limit for the networks of `from`. Each forward of a command has a copy of them.
pub const NAT_SOURCES_MAX: usize = 64;

/// Upper limit for the name. It leaves room for the prefix and the suffix in the name of the derived policy (`nat/admission.rs`).
const NAME_BYTES_MAX: usize = 200;

/// The IPv6 addresses that can be masqueraded. All others are routed without NAT.
pub const PRIVATE_IPV6: IpNet =
    IpNet::new_assert(IpAddr::V6(std::net::Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0)), 7);

kind! {
    /// Forwards a port, or masquerades connections, and allows exactly that traffic on a protected host. The commands port-forward
    /// and masquerade write these objects.
    NatPolicy {
        /// The hosts, the clients and the translation.
        spec: NatPolicySpec,
    }
}

impl Definition for NatPolicy {
    const INFO: KindInfo = KindInfo {
        name: "NatPolicy",
        plural: "natpolicies",
        group: &APPLIANCE,
        name_rule: nat_name,
        writers: Writers::Operators,
        kubectl_columns: &[always("Selector", Cell::Value("/spec/selector")), AGE],
        ctl_columns: &[NAME, always("SELECTOR", Cell::Value("/spec/selector"))],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        let spec = &self.spec;
        if spec.selector.trim().is_empty() {
            checker.required("spec.selector", "name the hosts that translate, or write all()");
        } else {
            checker.selector_without_global(
                "spec.selector",
                &spec.selector,
                "must select hosts by their labels",
            );
        }
        if let Some(end) = self.metadata.annotations.get(EXPIRES) {
            checker.text(&format!("metadata.annotations[{EXPIRES}]"), end, |text| {
                text.parse::<Time>().map(drop)
            });
        }

        checker.unique_texts("spec.from", &spec.from, is_exact_net);
        checker.at_most("spec.from", spec.from.len(), NAT_SOURCES_MAX, "use wider networks");
        check_interfaces(checker, "spec.on", &spec.on);

        match (&spec.port_forward, &spec.masquerade) {
            (Some(forward), None) => forward.check(checker, &spec.sources()),
            (None, Some(masquerade)) => masquerade.check(checker, spec),
            _ => checker.required("spec.portForward", "set exactly one of portForward and masquerade"),
        }
    }
}

object! {
    /// The hosts, the clients and the translation.
    pub struct NatPolicySpec {
        /// Selects the hosts that translate by their labels. The label appliance/host has the name of the host.
        "selector" => selector: String,
        /// The addresses and ranges of the clients. If omitted, everybody.
        "from" => from: Vec<String>,
        /// The interfaces at which the connections arrive: names, or prefixes such as wg*. If omitted, all.
        "on" => on: Vec<String>,
        /// Sends the connections to a port of the host to another machine or port.
        "portForward" => port_forward: Option<PortForwardSpec>,
        /// Forwards the connections, and gives them the address of the interface at which they leave.
        "masquerade" => masquerade: Option<MasqueradeSpec>,
        /// Whether the hosts add rules to iptables that let these connections pass the FORWARD policy of Docker.
        "pastDocker" => past_docker: bool,
    }

    /// A port of the host, and its target.
    pub struct PortForwardSpec {
        /// If omitted, both TCP and UDP.
        "protocol" => protocol: Option<String> as Shape::Enum(&["TCP", "UDP"]),
        /// The only address of the host at which the forward applies, while the host has it. If omitted, all of its addresses.
        "address" => address: Option<String>,
        /// Whether all ports and protocols of the address go to toAddress, including the ports of SSH and of the cluster. It excludes
        /// protocol and the fields for ports. The target needs a second NatPolicy with masquerade.source to leave with that address.
        "wholeAddress" => whole_address: bool,
        /// The port at the addresses of the host, or the first port of a range. Only a whole address has none.
        "port" => port: Option<u16>,
        /// The last port of the range.
        "endPort" => end_port: Option<u16>,
        /// The address of the target. The forward is for the IP version of this address. If omitted, the host itself is the target for
        /// both versions.
        "toAddress" => to_address: Option<String>,
        /// The port at the target. If omitted, the port stays.
        "toPort" => to_port: Option<u16>,
        /// Whether the target sees the address of the host instead of that of the client. A target needs this if its replies do not
        /// return through the host.
        "masquerade" => masquerade: bool,
    }

    /// Where masqueraded connections leave, and with which address.
    pub struct MasqueradeSpec {
        /// The interfaces: names, prefixes such as eth*, or * for all.
        "outOn" => out_on: Vec<String>,
        /// The source that the connections get: at most one address for each IP version. Without one, they get the address of the
        /// interface at which they leave.
        "source" => source: Vec<String>,
        /// The addresses and ranges of the servers whose connections are forwarded without a translation.
        "except" => except: Vec<String>,
    }
}

impl NatPolicySpec {
    /// The networks of `from`. Validation refuses invalid entries.
    pub fn sources(&self) -> Vec<IpNet> {
        self.from.iter().filter_map(|net| parse_net(net)).collect()
    }
}

impl PortForwardSpec {
    fn check(&self, checker: &mut Checker, sources: &[IpNet]) {
        if self.whole_address {
            self.check_whole_address(checker);
        } else if self.port.is_none_or(|port| port == 0) {
            checker.required("spec.portForward.port", "must be from 1 to 65535");
        }
        if let Some(end) = self.end_port.filter(|end| Some(*end) < self.port) {
            checker.invalid("spec.portForward.endPort", end, "must not be less than port");
        }
        if self.to_port == Some(0) {
            checker.invalid("spec.portForward.toPort", 0, "must be from 1 to 65535");
        }
        if let Some(protocol) = self.protocol.as_deref().filter(|name| !["TCP", "UDP"].contains(name)) {
            checker.invalid("spec.portForward.protocol", protocol, "must be TCP or UDP");
        }

        if let Some(address) = &self.address {
            let target = self.to_address.as_ref().and_then(|target| target.parse().ok());
            checker.text("spec.portForward.address", address, |text| {
                check_public(parse_address(text)?, target, sources)
            });
        }

        // Without `toAddress`, the target is the host itself.
        let Some(address) = &self.to_address else {
            if !self.whole_address && (self.to_port.is_none() || self.masquerade) {
                checker.required(
                    "spec.portForward.toAddress",
                    "a forward to the host itself needs toPort, and no masquerade",
                );
            }
            return;
        };
        checker
            .text("spec.portForward.toAddress", address, |text| check_target(parse_address(text)?, sources));
    }

    /// Checks a forward of all ports and protocols of one address.
    fn check_whole_address(&self, checker: &mut Checker) {
        if self.protocol.is_some() || self.port.is_some() || self.end_port.is_some() || self.to_port.is_some()
        {
            checker.invalid(
                "spec.portForward.wholeAddress",
                "true",
                "has all ports and protocols; remove protocol, port, endPort and toPort",
            );
        }
        if self.address.is_none() {
            checker.required("spec.portForward.address", "wholeAddress needs a second address of the host");
        }

        let parsed = |text: &Option<String>| text.as_deref().and_then(|text| parse_address(text).ok());
        let is_own_target = parsed(&self.to_address).is_some_and(|to| Some(to) == parsed(&self.address));
        match &self.to_address {
            None => checker
                .required("spec.portForward.toAddress", "wholeAddress needs the address of another machine"),
            Some(target) if is_own_target => {
                checker.invalid(
                    "spec.portForward.toAddress",
                    target.as_str(),
                    "must be the address of another machine",
                );
            }
            Some(_) => {}
        }
    }
}

impl MasqueradeSpec {
    fn check(&self, checker: &mut Checker, spec: &NatPolicySpec) {
        if self.out_on.is_empty() {
            checker.required(
                "spec.masquerade.outOn",
                "name the interfaces at which the connections leave, or write *",
            );
        }
        check_interfaces(checker, "spec.masquerade.outOn", &self.out_on);

        if spec.from.is_empty() && spec.on.is_empty() {
            checker.required(
                "spec.on",
                "name the clients with from or on, because everybody could use the host as a relay",
            );
        }
        for (index, net) in spec.sources().into_iter().enumerate() {
            if let Err(why) = check_masqueraded(net) {
                checker.invalid(&format!("spec.from[{index}]"), net.to_string(), why);
            }
        }

        let addresses = Vec::from_iter(self.source.iter().filter_map(|text| text.parse().ok()));
        checker.unique_texts("spec.masquerade.source", &self.source, |text| {
            check_source(parse_address(text)?, &addresses, &spec.sources())
        });

        checker.unique_texts("spec.masquerade.except", &self.except, is_exact_net);
        checker.at_most("spec.masquerade.except", self.except.len(), NAT_SOURCES_MAX, "use wider networks");
    }
}

/// Checks the target of a port forward for these clients.
pub fn check_target(address: IpAddr, sources: &[IpNet]) -> Result<(), String> {
    if address.is_loopback() {
        return Err(
            "cannot be reached from the network; for a port of the host itself, leave the address out"
                .to_owned(),
        );
    }
    check_unicast(address)?;

    if sources.iter().any(|net| net.addr().is_ipv4() != address.is_ipv4()) {
        return Err(
            "must have the IP version of all clients, because NAT cannot change the version".to_owned()
        );
    }
    Ok(())
}

/// Checks the address of the host at which a port forward applies.
pub fn check_public(address: IpAddr, target: Option<IpAddr>, sources: &[IpNet]) -> Result<(), String> {
    check_unicast(address)?;

    if target.is_some_and(|target| target.is_ipv4() != address.is_ipv4()) {
        return Err(
            "must have the IP version of the target, because NAT cannot change the version".to_owned()
        );
    }
    check_target(address, sources)
}

/// Checks one of the `addresses` that masquerading gives to these clients.
pub fn check_source(address: IpAddr, addresses: &[IpAddr], clients: &[IpNet]) -> Result<(), String> {
    let has_same_version = |other: IpAddr| other.is_ipv4() == address.is_ipv4();
    check_unicast(address)?;

    if addresses.iter().any(|other| *other != address && has_same_version(*other)) {
        return Err("must be the only address of its IP version; write one rule for each address".to_owned());
    }
    if !clients.is_empty() && !clients.iter().any(|net| has_same_version(net.addr())) {
        return Err("must have the IP version of a client, because NAT cannot change the version".to_owned());
    }
    Ok(())
}

fn check_unicast(address: IpAddr) -> Result<(), String> {
    let is_broadcast = address == std::net::Ipv4Addr::BROADCAST;

    if address.is_unspecified()
        || address.is_loopback()
        || address.is_multicast()
        || is_broadcast
        || crate::address::is_link_local_v6(&address)
        || address != address.to_canonical()
    {
        return Err("must be the routed address of one machine".to_owned());
    }
    Ok(())
}

fn parse_address(text: &str) -> Result<IpAddr, String> {
    text.parse().map_err(|_| "must be an IP address".to_owned())
}

/// Checks a network whose connections are masqueraded.
pub fn check_masqueraded(net: IpNet) -> Result<(), String> {
    if net.addr().is_ipv4() || PRIVATE_IPV6.contains(&net) {
        return Ok(());
    }
    Err(format!(
        "only private IPv6 addresses ({PRIVATE_IPV6}) are masqueraded, because public ones need no NAT"
    ))
}

fn check_interfaces(checker: &mut Checker, path: &str, patterns: &[String]) {
    checker.at_most(path, patterns.len(), PATTERNS_MAX, "use a prefix such as wg*");
    checker.unique_texts(path, patterns, |pattern| {
        if pattern == ANY { Ok(()) } else { name::interface_pattern(pattern) }
    });
}

fn nat_name(text: &str) -> Result<(), String> {
    if text.len() > NAME_BYTES_MAX || text.contains('.') {
        return Err(format!("name must have at most {NAME_BYTES_MAX} characters, and no dot"));
    }
    name::policy(text)
}
