//! The addresses of hosts behind NAT, for rules such as `allow 443/tcp --from site-of:shop1`.
//!
//! A *site* is all machines behind one NAT router. Many sites use the same private addresses, so those cannot identify a host. Other hosts
//! see the whole site at the address of its router, and the leader keeps that address in a network set, which the rule selects.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// The label by which a rule finds the network set with the addresses of some sites.
pub const SITES: &str = "appliance/sites";

/// The annotation of that set, with the selector for the hosts of these sites.
pub const SITES_OF: &str = "appliance/sites-of";

/// The beginning of the name of each such set.
pub const SET_PREFIX: &str = "site-of-";

/// How the other members see a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Visibility {
    /// At these addresses of its own.
    Direct(BTreeSet<IpAddr>),
    /// At the address of a NAT router.
    Translated(BTreeSet<IpAddr>),
    /// Only through a proxy or a load balancer, which hides its address.
    Relayed,
}

impl Default for Visibility {
    fn default() -> Visibility {
        Visibility::Direct(BTreeSet::new())
    }
}

impl Visibility {
    /// The addresses from which its connections to the cluster come.
    pub fn addresses(&self) -> Vec<IpAddr> {
        match self {
            Visibility::Direct(addresses) | Visibility::Translated(addresses) => {
                addresses.iter().copied().collect()
            }
            Visibility::Relayed => Vec::new(),
        }
    }

    /// Whether the host `other` sees this host at its own addresses. That is true if this host is not behind NAT, or if both are behind the
    /// same router.
    pub fn is_known_to(&self, other: &Visibility) -> bool {
        match (self, other) {
            (Visibility::Direct(_), _) => true,
            (Visibility::Translated(own), Visibility::Translated(other)) => !own.is_disjoint(other),
            _ => false,
        }
    }
}
