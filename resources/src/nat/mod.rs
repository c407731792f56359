//! Our own NAT: port forwards and masquerading.
//!
//! ```text
//!                 ┌─► Nat ─► the kernel's NAT rules, and the NAT model of the host's network
//!   NatPolicy ────┤
//!                 └─► admission: a GlobalNetworkPolicy that allows the same connections
//! ```
//!
//! Only the NatPolicy is stored. The dataplane and the evaluator both derive the [`admission`] from it, and treat that like the policy
//! of an `allow`. So a `deny` or a block wins over NAT, and traces and warnings need no case for it.

pub mod admission;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use ipnet::IpNet;

use crate::address::Family;
use crate::expiry::{EARLIEST, Time};
use crate::kinds::nat_policy::{NatPolicy, PRIVATE_IPV6, PortForwardSpec};
use crate::packet::{TCP, UDP};
use crate::protection::{HOST, endpoint_key, host_label};
use crate::rule::interface;
use crate::{AnyResource, Kind, ResourceKey, Selector};

/// Our chain in the table `filter` of iptables. It accepts the connections of rules with `--past-docker`.
pub const PAST_DOCKER_CHAIN: &str = "APPLIANCE-FORWARD";

/// A NatPolicy with typed values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nat {
    /// The name of the object.
    pub name: String,
    /// The clients. Empty for everybody.
    pub from: Vec<IpNet>,
    /// The patterns of the arriving interfaces. Empty for all.
    pub on: Vec<String>,
    /// When it ends.
    pub end: Option<Time>,
    /// Whether the connections pass the FORWARD policy of Docker.
    pub past_docker: bool,
    /// What happens to the connections.
    pub action: NatAction,
}

/// What a [`Nat`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NatAction {
    /// It changes the destination.
    Forward(PortForward),
    /// It changes the source of the connections that leave at an interface with one of these patterns.
    Masquerade(Vec<String>),
}

/// Ports of the host, and their target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortForward {
    /// TCP, UDP or both.
    pub protocols: Vec<u8>,
    /// The ports at the addresses of the host.
    pub ports: RangeInclusive<u16>,
    /// `None` for the host itself.
    pub address: Option<IpAddr>,
    /// `None` if the port stays.
    pub port: Option<u16>,
    /// Whether the source is translated for all clients.
    pub masquerades: bool,
}

/// The NAT of a cluster. Many policies have the same selector, which is then evaluated once for each host.
#[derive(Default)]
pub struct NatPolicies(BTreeMap<String, (Selector, Vec<Nat>)>);

impl Nat {
    /// `None` if the policy has no translation.
    pub fn of(policy: &NatPolicy) -> Option<Nat> {
        let spec = &policy.spec;
        let action = match (&spec.port_forward, &spec.masquerade) {
            (Some(forward), None) => NatAction::Forward(PortForward::of(forward)),
            (None, Some(masquerade)) => NatAction::Masquerade(masquerade.out_on.clone()),
            _ => return None,
        };

        Some(Nat {
            name: policy.metadata.name.clone(),
            from: spec.sources(),
            on: spec.on.clone(),
            end: Time::of(&policy.metadata.annotations),
            past_docker: spec.past_docker,
            action,
        })
    }

    /// `None` for masquerading.
    pub fn forward(&self) -> Option<&PortForward> {
        match &self.action {
            NatAction::Forward(forward) => Some(forward),
            NatAction::Masquerade(_) => None,
        }
    }

    /// The clients of one IP version. Empty if the NAT is not for that version.
    pub fn clients(&self, family: Family) -> Vec<IpNet> {
        if self
            .forward()
            .and_then(|forward| forward.address)
            .is_some_and(|to| Family::of_address(to) != family)
        {
            return Vec::new();
        }

        if !self.from.is_empty() {
            self.from.iter().filter(|net| Family::of(net) == family).copied().collect()
        } else if family == Family::V6 && self.forward().is_none() {
            vec![PRIVATE_IPV6]
        } else {
            vec![IpNet::new_assert(family.unspecified(), 0)]
        }
    }

    /// Whether the host must forward packets of this IP version to other machines.
    pub fn needs_forwarding(&self, family: Family) -> bool {
        self.forward().is_none_or(|forward| forward.address.is_some()) && !self.clients(family).is_empty()
    }

    /// Whether it applies at this time. On a host whose clock is not set, NAT with an end has ended, as an `allow` has.
    pub fn is_in_force(&self, now: Time) -> bool {
        self.end.is_none_or(|end| now < end && now >= EARLIEST.into())
    }

    /// Whether it is for a client whose packets arrive at this interface. The host's own packets have none.
    pub fn has_client(&self, arriving: Option<&str>, client: IpAddr) -> bool {
        interface::admits(&self.on, arriving)
            && self.clients(Family::of_address(client)).iter().any(|net| net.contains(&client))
    }

    /// Whether it masquerades a forwarded connection.
    pub fn masquerades(&self, arriving: &str, leaving: &str, client: IpAddr) -> bool {
        let NatAction::Masquerade(out_on) = &self.action else { return false };

        interface::admits(out_on, Some(leaving)) && self.has_client(Some(arriving), client)
    }

    /// If two forwards have the same connection, the one with the lower value applies. That is one with an end before a permanent one,
    /// and otherwise the narrower one.
    pub fn precedence(&self) -> impl Ord + use<> {
        let widest_prefix = self.from.iter().map(IpNet::prefix_len).min().unwrap_or(0);
        let size = self.forward().map(|forward| (forward.ports.len(), forward.protocols.len()));

        (self.end.is_none(), std::cmp::Reverse(widest_prefix), self.on.is_empty(), size, self.name.clone())
    }
}

impl PortForward {
    fn of(spec: &PortForwardSpec) -> PortForward {
        let protocols = match spec.protocol.as_deref() {
            Some("TCP") => vec![TCP],
            Some(_) => vec![UDP],
            None => vec![TCP, UDP],
        };

        PortForward {
            protocols,
            ports: spec.port..=spec.end_port.unwrap_or(spec.port),
            address: spec.to_address.as_ref().and_then(|address| address.parse().ok()),
            port: spec.to_port,
            masquerades: spec.masquerade,
        }
    }

    /// Whether it has this port of the host.
    pub fn has_port(&self, protocol: u8, port: u16) -> bool {
        self.protocols.contains(&protocol) && self.ports.contains(&port)
    }

    /// Whether both have a port of the host.
    pub fn shares_port_with(&self, other: &PortForward) -> bool {
        let first = *self.ports.start().max(other.ports.start());

        self.protocols
            .iter()
            .any(|protocol| self.has_port(*protocol, first) && other.has_port(*protocol, first))
    }

    /// The target as `--to` takes it: `10.0.0.5`, `[fd00::5]:80` or `:8080`.
    pub fn target_text(&self) -> String {
        match (self.address, self.port) {
            (Some(address), Some(port)) => SocketAddr::new(address, port).to_string(),
            (Some(address), None) => address.to_string(),
            (None, port) => format!(":{}", port.unwrap_or(*self.ports.start())),
        }
    }
}

impl NatPolicies {
    /// The caller leaves out the objects that are invalid.
    pub fn new<'a>(objects: impl IntoIterator<Item = &'a AnyResource>) -> NatPolicies {
        let mut by_selector = BTreeMap::new();
        for object in objects {
            let AnyResource::NatPolicy(policy) = object else { continue };
            let text = &policy.spec.selector;
            if !by_selector.contains_key(text) {
                by_selector.extend(text.parse().ok().map(|selector| (text.clone(), (selector, Vec::new()))));
            }

            if let Some((_, all)) = by_selector.get_mut(text) {
                all.extend(Nat::of(policy));
            }
        }
        NatPolicies(by_selector)
    }

    /// Whether no host has NAT.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The NAT of a host, in the order of its [precedence](Nat::precedence). `find` looks up an object.
    ///
    /// The labels of a protected host are those of its endpoint, because these also decide which connections it admits.
    pub fn of_host<'a>(
        &self,
        node: &str,
        find: impl Fn(&ResourceKey) -> Option<&'a AnyResource>,
    ) -> Vec<Nat> {
        let labelled = find(&endpoint_key(node)).or_else(|| find(&ResourceKey::global(Kind::Node, node)));
        let mut labels = labelled.map(|object| object.meta().labels.clone()).unwrap_or_default();
        labels.insert(HOST.to_owned(), host_label(node));

        let selected = self.0.values().filter(|(selector, _)| selector.matches(&labels));
        let mut all = Vec::from_iter(selected.flat_map(|(_, all)| all).cloned());
        all.sort_by_cached_key(Nat::precedence);
        all
    }
}

/// The forward for a connection to an address of the host. `all` is in the order of [`NatPolicies::of_host`].
pub fn forward_for<'a>(
    all: &'a [Nat],
    arriving: Option<&str>,
    client: IpAddr,
    protocol: u8,
    port: u16,
) -> Option<&'a PortForward> {
    all.iter().find_map(|nat| {
        nat.forward().filter(|forward| forward.has_port(protocol, port) && nat.has_client(arriving, client))
    })
}

/// Whether other machines can route through this address of a host. The gateway of a routed guest is often a link-local IPv4 address.
/// A link-local IPv6 address does not count, because every interface has one, also the port of a bridge.
pub fn can_be_gateway(address: &IpAddr) -> bool {
    address.is_ipv4() || crate::is_visible_to_others(address)
}
