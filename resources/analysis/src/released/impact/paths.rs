//! The paths through a host that the search for changed verdicts must tell apart.
//!
//! Each interface has four general paths: packets arrive there for the host or to be forwarded, and leave there from the host or after
//! forwarding. If a rule names a further interface, such as `wg0`, the path has a [`Variant`] for it, which can have other verdicts.

use std::collections::BTreeSet;

use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::packet::{Path, UNPOLICED};
use appliance_resources::{Kind, PolicyType};

use crate::evaluator::{Evaluator, interfaces_at_side};

/// The paths that use an interface. What arrives at the host from a workload is the egress of the workload.
pub(super) fn paths(interface: &str, endpoint: Kind) -> [(Path, PolicyType); 4] {
    let (arriving, leaving) = match endpoint {
        Kind::WorkloadEndpoint => (PolicyType::Egress, PolicyType::Ingress),
        _ => (PolicyType::Ingress, PolicyType::Egress),
    };
    [
        (Path::In { from: interface.into() }, arriving),
        (Path::Out { to: interface.into() }, leaving),
        (Path::Through { from: interface.into(), to: UNPOLICED.into() }, arriving),
        (Path::Through { from: UNPOLICED.into(), to: interface.into() }, leaving),
    ]
}

/// A path whose arriving or leaving interface is one that the policy names. The default is the general path itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Variant<'a> {
    from: Option<&'a str>,
    to: Option<&'a str>,
}

impl<'a> Variant<'a> {
    /// The variants of one of the [`paths`] of an interface. Each comes after its [`Variant::more_general`] ones.
    pub(super) fn all(
        states: [&'a Evaluator; 2],
        interface: &str,
        path: &Path,
        direction: PolicyType,
    ) -> Vec<Variant<'a>> {
        let choices = |side: InterfaceSide| {
            let mut names = match path.interface(side) {
                Some(ANY_INTERFACE | UNPOLICED) => interfaces_at_side(states, interface, direction, side),
                _ => BTreeSet::new(),
            };
            if path.interface(side) == Some(ANY_INTERFACE) {
                // An interface with an endpoint has paths of its own.
                names.retain(|name| states.iter().all(|host| !host.own_endpoints().contains_key(*name)));
            }
            Vec::from_iter(std::iter::once(None).chain(names.into_iter().map(Some)))
        };

        let (arriving, leaving) = (choices(InterfaceSide::Arriving), choices(InterfaceSide::Leaving));
        arriving
            .into_iter()
            .flat_map(|from| leaving.iter().map(move |to| Variant { from, to: *to }))
            .collect()
    }

    /// The two variants that name one interface less.
    pub(super) fn more_general(self) -> [Variant<'a>; 2] {
        [Variant { from: None, ..self }, Variant { to: None, ..self }]
    }

    /// The general path with the interfaces of this variant.
    pub(super) fn of(self, general: &Path) -> Path {
        let name = |named: Option<&str>, other: &String| named.unwrap_or(other).to_owned();
        match general {
            Path::In { from } => Path::In { from: name(self.from, from) },
            Path::Out { to } => Path::Out { to: name(self.to, to) },
            Path::Through { from, to } => {
                Path::Through { from: name(self.from, from), to: name(self.to, to) }
            }
            Path::Loopback => Path::Loopback,
        }
    }

    /// `from wg0 to eth1`.
    pub(super) fn text(self) -> Option<String> {
        match (self.from, self.to) {
            (Some(from), Some(to)) => Some(format!("from {from} to {to}")),
            (Some(from), None) => Some(format!("from {from}")),
            (None, to) => to.map(|to| format!("to {to}")),
        }
    }
}
