//! Distinguishes the rules that Docker writes into the built-in chains of iptables from the rules of an administrator.
//!
//! Docker's rules have no comment, so only their form shows who has written them. The node and the importer both use this file. If they
//! disagreed, the node would warn of a firewall that the import does not find.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::compact::CompactSort;
use crate::packet::LOOPBACK;
use crate::protection::Bridge;

/// The chain that each version of Docker creates in the tables `filter` and `nat`.
pub const MAIN_CHAIN: &str = "DOCKER";
/// In a table with the [`MAIN_CHAIN`], the policy of this chain belongs to Docker.
pub const POLICY_CHAIN: &str = "FORWARD";

/// The default port of overlay networks.
const VXLAN_PORT: u16 = 4789;

/// A condition of a rule, as far as it is needed to recognise the rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    /// `-d` with a single address.
    Destination(IpAddr),
    /// `-i`.
    Arriving(String),
    /// `! -i`.
    NotArriving(String),
    /// `-o`.
    Leaving(String),
    /// `-p`.
    Protocol,
    /// `--dport`.
    Port(u16),
    /// `-m bpf` or `-m u32`.
    Payload,
    /// `-m policy`.
    Ipsec,
    /// Any other condition.
    Other,
}

/// The networks of Docker on one host.
#[derive(Debug, Default)]
pub struct Networks {
    /// The names of Docker's bridges. They are taken from its rules, because a user can choose any name.
    bridges: BTreeSet<String>,
}

impl Networks {
    /// Finds the bridges in the conditions of all rules in Docker's own chains.
    pub fn new(matches: impl IntoIterator<Item = Match>) -> Networks {
        let bridges = matches.into_iter().filter_map(|condition| match condition {
            Match::Leaving(name) => Some(name),
            _ => None,
        });
        Networks { bridges: bridges.collect() }
    }

    /// Whether this interface leads to containers.
    pub fn has_bridge(&self, name: &str) -> bool {
        self.bridges.contains(name) || Bridge::of(name) == Some(Bridge::Containers)
    }

    /// Whether Docker writes a rule that drops the packets with exactly these conditions.
    pub fn is_isolation(&self, table: &str, chain: &str, mut matches: Vec<Match>) -> bool {
        use Match::{Arriving, Destination, Ipsec, Leaving, NotArriving, Payload, Port, Protocol};

        matches.compact_sort();
        match (table, chain, &matches[..]) {
            // The containers of a network with `icc=false` must not reach each other.
            ("filter", "FORWARD", [Arriving(from), Leaving(to)]) => from == to && self.has_bridge(from),
            // An encrypted overlay network of Swarm refuses unencrypted packets.
            (
                "filter",
                "INPUT",
                [Protocol, Port(VXLAN_PORT), Payload] | [Protocol, Port(_), Payload, Ipsec],
            ) => true,
            // From version 28 on, neighbours reach neither the address of a container nor a port that is published on loopback.
            ("raw", "PREROUTING", [Destination(_), NotArriving(name)]) => self.has_bridge(name),
            ("raw", "PREROUTING", [Destination(address), NotArriving(name), Protocol, Port(_)]) => {
                self.has_bridge(name) || (address.is_loopback() && name == LOOPBACK)
            }
            _ => false,
        }
    }
}
