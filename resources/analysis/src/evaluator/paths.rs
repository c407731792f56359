//! The paths through a host that the search for changed verdicts must tell apart.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::packet::stage::{InterfaceSide, Stage};
use appliance_resources::packet::{Path, UNPOLICED};
use appliance_resources::{Kind, PolicyType};

use super::Evaluator;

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
                Some(ANY_INTERFACE | UNPOLICED) => named(states, interface, direction, side),
                _ => BTreeSet::new(),
            };
            if path.interface(side) == Some(ANY_INTERFACE) {
                // An interface with an endpoint has paths of its own.
                names.retain(|name| states.iter().all(|host| !host.interfaces.own.contains_key(*name)));
            }
            Vec::from_iter(std::iter::once(None).chain(names.into_iter().map(Some)))
        };
        let (arriving, leaving) = (choices(InterfaceSide::Arriving), choices(InterfaceSide::Leaving));
        arriving
            .into_iter()
            .flat_map(|from| leaving.iter().map(move |to| Variant { from, to: *to }))
            .collect()
    }

    pub(super) fn more_general(self) -> [Variant<'a>; 2] {
        [Variant { from: None, ..self }, Variant { to: None, ..self }]
    }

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

/// The interfaces on one side that the endpoints at `interface` treat differently from others. A pattern matches itself, so it
/// can stand for its interfaces.
pub(super) fn named<'a>(
    states: [&'a Evaluator; 2],
    interface: &str,
    direction: PolicyType,
    side: InterfaceSide,
) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    let stages = Stage::ALL.into_iter().filter(|stage| stage.info().direction() == direction);
    for host in states {
        for endpoint in host.endpoints_at(interface).into_iter().flatten() {
            for rule in
                stages.clone().flat_map(|stage| endpoint.rules(stage)).flat_map(|rules| rules.of(direction))
            {
                let [arriving, leaving] = rule.interfaces();
                let patterns = if side == InterfaceSide::Arriving { arriving } else { leaving };
                names.extend(patterns.iter().map(String::as_str));
            }
        }
        let failsafes = if side == InterfaceSide::Arriving {
            &host.settings.inbound_groups
        } else {
            &host.settings.outbound_groups
        };
        names.extend(failsafes.iter().filter_map(|open| open.interface.as_deref()));
    }
    // A host can have hundreds of guest bridges, so one stands for all of its kind.
    let mut bridges = BTreeMap::new();
    for name in states.iter().flat_map(|host| host.host.interfaces.keys()) {
        bridges
            .entry(states.map(|host| (host.bridge(name), host.is_named_bridge(name))))
            .or_insert(name.as_str());
    }
    bridges.remove(&[(None, false); 2]);
    names.extend(bridges.into_values());
    names.remove(ANY_INTERFACE);
    names
}
