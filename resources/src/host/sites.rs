//! Hosts behind NAT. Many sites have the same private addresses, and others see a whole site at the address of its router.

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

    /// Whether the own addresses of this host identify it for `other`: it has no NAT, or the same router.
    pub fn is_known_to(&self, other: &Visibility) -> bool {
        match (self, other) {
            (Visibility::Direct(_), _) => true,
            (Visibility::Translated(own), Visibility::Translated(other)) => !own.is_disjoint(other),
            _ => false,
        }
    }
}
