//! Decides how well a host is protected: fully, partly, only observed, or not at all. No other code decides that.
//!
//! It does not look at rules, but at whether packets meet them. A *gap* is one reason why some do not, such as an interface without an
//! endpoint. The input is the report of the node, which says to which interfaces the endpoints really apply. A trial or a preview changes
//! this input, and then gets the same decision.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_resources::host::state::{Gap, GapKind, HostState, Protection};
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::packet::LOOPBACK;
use appliance_resources::protection::{Opening, Scope, is_migrated};
use appliance_resources::{
    AnyResource, EndpointState, EnforcementState, HostEndpoint, Kind, Message, MissingModule,
    NodeReportStatus,
};
use serde::{Deserialize, Serialize};

use crate::evaluator::Changes;

/// Upper limit for the gaps of one kind. A host can have thousands of endpoints and interfaces.
const GAPS_MAX: usize = 16;

/// The interfaces of a host that other hosts can reach, with their addresses.
pub type Interfaces = BTreeMap<String, Vec<IpAddr>>;

/// Which packets of a host meet its policy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Coverage {
    pub(crate) enforcement: EnforcementState,
    /// The HostEndpoints, by name.
    pub(crate) endpoints: BTreeMap<String, EndpointCoverage>,
    /// The interfaces with an address and without an endpoint.
    pub(crate) open_interfaces: Vec<String>,
    /// Whether `ipv6Support` is false.
    pub ignores_ipv6: bool,
    /// The gaps that do not depend on the HostEndpoints.
    pub(crate) other_gaps: Vec<Gap>,
}

/// Where one HostEndpoint applies.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct EndpointCoverage {
    /// Its `interfaceName`.
    pub(crate) interface_name: String,
    /// The interfaces to which it applies.
    pub(crate) interfaces: Vec<String>,
    pub(crate) is_observed: bool,
    pub(crate) error: Option<String>,
}

impl Coverage {
    /// Reads the report of a node, which is about the stored policy. `find` returns the HostEndpoint with a name.
    pub fn of_report(report: &NodeReportStatus, find: impl Fn(&str) -> Option<HostEndpoint>) -> Coverage {
        let mut coverage = Coverage {
            enforcement: report.state,
            endpoints: BTreeMap::new(),
            open_interfaces: report.uncovered.iter().map(|interface| interface.name.clone()).collect(),
            ignores_ipv6: report
                .settings
                .iter()
                .any(|setting| setting.name == "ipv6Support" && setting.value == "false"),
            other_gaps: enforcement_gap(report)
                .into_iter()
                .chain(report.lost_changes.iter().map(|lost| gap(GapKind::LostChanges, lost.message())))
                .chain(report.renamed.iter().chain(&report.full_limits).chain(&report.local_rules).cloned())
                .chain(report.dns_problems.iter().chain(&report.docker_problems).cloned())
                .chain(report.save_problems.iter().cloned())
                .chain(report.missing_modules.iter().map(MissingModule::gap))
                .collect(),
        };

        for reported in &report.endpoints {
            let has_error = reported.state == EndpointState::Error;
            if reported.kind == Kind::HostEndpoint.name() {
                let stored = find(&reported.name).unwrap_or_default();
                let endpoint = EndpointCoverage {
                    is_observed: stored.is_observed(),
                    interface_name: stored.spec.interface_name,
                    interfaces: reported.interfaces.clone(),
                    error: has_error.then(|| reported.reason.clone()),
                };
                coverage.endpoints.insert(reported.name.clone(), endpoint);
            } else if has_error && coverage.other_gaps.len() < GAPS_MAX {
                coverage.other_gaps.push(endpoint_gap(&reported.kind, &reported.name, &reported.reason));
            }
        }
        coverage
    }

    /// Adds a gap for each opening that the endpoint has inherited, with the commands that choose.
    pub fn add_inherited(&mut self, endpoint: &HostEndpoint) {
        let protect = |flags: &str| format!("protect {}{flags}", endpoint.spec.node);

        let openings = if endpoint.is_observed() { Default::default() } else { Opening::of(endpoint) };

        if [Opening::Guests, Opening::Bridges, Opening::Pods].iter().any(|opening| openings.contains(opening))
        {
            let problem = "an older version has protected it, so guests, pods or containers can pass without a rule; to close that: ";
            let message = Message::from(problem).ctl(protect(""));
            self.other_gaps.push(Gap::new(GapKind::Guests, &endpoint.metadata.name, message));
        }

        // The other openings were the defaults of the last release, so they are named only if the migration has kept them.
        for opening in openings.into_iter().filter(|_| is_migrated(endpoint)) {
            let message = match opening {
                Opening::Forwarding => Message::from("the upgrade has kept --forward open, so neighbours reach the networks behind it; to keep that: ")
                    .ctl(protect(" --forward open"))
                    .then("; to close it: ")
                    .ctl(protect("")),
                Opening::Ssh => Message::from("the upgrade has kept SSH open for a rule that overrides --ssh-from or --ssh-on; to enforce them: ")
                    .ctl(protect("")),
                Opening::Dns => Message::from("the upgrade has kept outgoing DNS open to all servers; to limit it to the host's resolvers: ")
                    .ctl(protect("")),
                Opening::SharedBridges => Message::from("the upgrade has kept DNS and DHCP open for all machines at a bridge that has a network card; to close them: ")
                    .ctl(protect("")),
                Opening::Guests | Opening::Bridges | Opening::Pods => continue,
            };
            self.other_gaps.push(Gap::new(GapKind::Inherited, &endpoint.metadata.name, message));
        }
    }

    /// Predicts the coverage after changes that are not stored, from the HostEndpoints among them.
    pub fn change_endpoints(&mut self, node: &str, changes: &Changes, interfaces: &Interfaces) {
        self.other_gaps.retain(|gap| !is_closed_by(gap, changes));
        let before = self.endpoints.clone();
        for (key, object) in changes.iter().filter(|(key, _)| key.kind == Kind::HostEndpoint) {
            let earlier = self.endpoints.remove(&key.name);
            if let Some(AnyResource::HostEndpoint(endpoint)) = object
                && endpoint.spec.node == node
            {
                self.endpoints
                    .insert(key.name.clone(), EndpointCoverage::predict(endpoint, earlier, interfaces));
            }
        }

        if self.endpoints != before {
            self.open_interfaces = interfaces.keys().filter(|name| !self.covers(name)).cloned().collect();
        }
    }

    /// Whether an endpoint applies to this interface.
    pub(crate) fn covers(&self, interface: &str) -> bool {
        self.covered().any(|name| name == interface || name == ANY_INTERFACE)
    }

    /// The state of a host with this coverage.
    pub fn state(&self) -> HostState {
        let gaps = self.gaps();
        let is_observed =
            |endpoint: &EndpointCoverage| endpoint.is_observed && !endpoint.interfaces.is_empty();
        let protection = match self.enforcement {
            EnforcementState::Disabled => Protection::Open,
            EnforcementState::Disarmed => Protection::Disarmed,
            EnforcementState::WaitingForSync => Protection::Unknown,
            EnforcementState::Enforcing | EnforcementState::Failed => {
                if self.covered().all(|name| name == LOOPBACK) {
                    Protection::Open
                } else if self.endpoints.values().any(is_observed) {
                    Protection::Observed
                } else if gaps.is_empty() {
                    Protection::Protected
                } else {
                    Protection::Partial
                }
            }
        };

        let policy_may_be_old = gaps.iter().any(|gap| gap.kind == GapKind::Outdated);
        HostState { protection, gaps, policy_may_be_old, ..HostState::default() }
    }

    /// The state of a host that has this coverage during a trial, and returns to `stored` without a confirmation.
    pub fn state_on_trial(&self, trial: &str, stored: &Coverage) -> HostState {
        let state = self.state();
        let protection = match (stored.state().protection, state.protection) {
            (Protection::Open | Protection::Observed, Protection::Protected | Protection::Partial)
            | (Protection::Partial, Protection::Protected) => Protection::OnTrial,
            (_, tried) => tried,
        };
        HostState { protection, trial: Some(trial.to_owned()), ..state }
    }

    /// The interfaces to which an endpoint applies.
    fn covered(&self) -> impl Iterator<Item = &String> {
        self.endpoints.values().flat_map(|endpoint| &endpoint.interfaces)
    }

    fn gaps(&self) -> Vec<Gap> {
        let mut gaps = self.other_gaps.clone();
        if self.endpoints.is_empty() {
            return gaps;
        }

        let failed =
            self.endpoints.iter().filter_map(|(name, endpoint)| Some((name, endpoint.error.as_ref()?)));
        for (name, error) in failed.take(GAPS_MAX) {
            gaps.push(endpoint_gap(Kind::HostEndpoint.name(), name, error));
        }

        for name in self.open_interfaces.iter().take(GAPS_MAX) {
            let message = format!("{name} has no endpoint, so all its ports are open");
            gaps.push(Gap::new(GapKind::Interface, name, message));
        }

        if self.ignores_ipv6 {
            gaps.push(gap(GapKind::Ipv6, "ipv6Support is false, so all ports are open for IPv6"));
        }
        gaps
    }
}

impl EndpointCoverage {
    /// Where an endpoint will apply. `earlier` is the endpoint that it replaces.
    fn predict(
        endpoint: &HostEndpoint,
        earlier: Option<EndpointCoverage>,
        all: &Interfaces,
    ) -> EndpointCoverage {
        let interface_name = endpoint.spec.interface_name.clone();
        let is_observed = endpoint.is_observed();

        // An endpoint keeps its interface after a rename, which only the report of the node shows.
        if let Some(earlier) = earlier
            && !interface_name.is_empty()
            && earlier.interface_name == interface_name
        {
            return EndpointCoverage { is_observed, ..earlier };
        }

        let expected: Vec<IpAddr> =
            endpoint.spec.expected_ips.iter().filter_map(|text| text.parse().ok()).collect();
        let mut interfaces = Vec::new();
        if interface_name.is_empty() {
            for (name, addresses) in all {
                if addresses.iter().any(|address| expected.contains(address)) {
                    interfaces.push(name.clone());
                }
            }
        } else if interface_name == ANY_INTERFACE
            || interface_name == LOOPBACK
            || all.contains_key(&interface_name)
        {
            interfaces.push(interface_name.clone());
        }

        let error = interfaces.is_empty().then(|| "it applies to no interface with an address".to_owned());
        EndpointCoverage { interface_name, interfaces, is_observed, error }
    }
}

/// Whether changes replace the object that causes a gap.
fn is_closed_by(gap: &Gap, changes: &Changes) -> bool {
    changes.iter().filter(|(key, _)| key.name == gap.name).any(|(key, object)| match (gap.kind, object) {
        (GapKind::Guests | GapKind::Inherited, Some(AnyResource::HostEndpoint(endpoint))) => {
            Scope::of(endpoint).is_none_or(|scope| scope.inherited.is_empty())
        }
        (GapKind::Guests | GapKind::Inherited, None) => key.kind == Kind::HostEndpoint,
        (GapKind::RenamedInterface, _) => key.kind == Kind::FelixConfiguration || object.is_none(),
        _ => false,
    })
}

fn enforcement_gap(report: &NodeReportStatus) -> Option<Gap> {
    match report.state {
        EnforcementState::Enforcing => None,
        EnforcementState::Disabled => {
            Some(gap(GapKind::Disabled, "enforcement is switched off, so all ports are open"))
        }
        EnforcementState::Disarmed => Some(gap(GapKind::Disarmed, "it is disarmed, so all ports are open")),
        EnforcementState::WaitingForSync | EnforcementState::Failed => {
            let cause = format!(" ({}) {}", report.state.as_str(), report.message);
            let problem = Message::from("its kernel does not have the current rules");
            Some(gap(GapKind::Outdated, problem.then(cause.trim_end())))
        }
    }
}

fn endpoint_gap(kind: &str, name: &str, error: &str) -> Gap {
    Gap::new(GapKind::Endpoint, name, format!("{kind} {name}: {error}"))
}

pub(crate) fn gap(kind: GapKind, message: impl Into<Message>) -> Gap {
    Gap::new(kind, "", message)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::evaluator::tests::objects;

    const ALL: &str = "HostEndpoint | name: e | node: h1, interfaceName: '*'";
    const FIRST: &str = "HostEndpoint | name: e | node: h1, interfaceName: eth0";
    const ELSEWHERE: &str = "HostEndpoint | name: e | node: h2, interfaceName: '*'";
    const OBSERVED: &str = "HostEndpoint | name: e, labels: {appliance/protected: 'true', appliance/observe: 'true'} \
                            | node: h1, interfaceName: '*'";

    /// The coverage of the host h1 with these objects.
    pub(crate) fn with_objects(objects: &[AnyResource], interfaces: &Interfaces) -> Coverage {
        let mut coverage = Coverage { enforcement: EnforcementState::Enforcing, ..Coverage::default() };
        let changes = objects.iter().map(|object| (object.key(), Some(object.clone()))).collect();
        coverage.change_endpoints("h1", &changes, interfaces);
        coverage
    }

    fn coverage(text: &str) -> Coverage {
        let interfaces = [("eth0", [10, 0, 0, 1]), ("eth1", [10, 0, 1, 1])];
        with_objects(
            &objects(text),
            &interfaces.map(|(name, address)| (name.to_owned(), vec![address.into()])).into(),
        )
    }

    #[test]
    fn endpoints_that_are_not_stored_cover_only_existing_interfaces() {
        for (text, protection, gaps) in [
            (ALL, Protection::Protected, ""),
            (OBSERVED, Protection::Observed, ""),
            (ELSEWHERE, Protection::Open, ""),
            (FIRST, Protection::Partial, "eth1"),
            ("HostEndpoint | name: e | node: h1, expectedIPs: [10.0.1.1]", Protection::Partial, "eth0"),
            ("HostEndpoint | name: e | node: h1, interfaceName: eno1", Protection::Open, "e eth0 eth1"),
            ("HostEndpoint | name: e | node: h1, interfaceName: lo", Protection::Open, "eth0 eth1"),
        ] {
            let state = coverage(text).state();
            let names: Vec<&str> = state.gaps.iter().map(|gap| gap.name.as_str()).collect();
            assert_eq!((state.protection, names.join(" ").as_str()), (protection, gaps), "{text}");
        }
    }

    #[test]
    fn host_is_on_trial_only_if_its_protection_ends_with_the_trial() {
        for (stored, tried, expected) in [
            ("", ALL, Protection::OnTrial),
            (OBSERVED, ALL, Protection::OnTrial),
            (FIRST, ALL, Protection::OnTrial),
            (ALL, ALL, Protection::Protected),
            (ALL, OBSERVED, Protection::Observed),
            (ALL, ELSEWHERE, Protection::Open),
        ] {
            assert_eq!(
                coverage(tried).state_on_trial("t", &coverage(stored)).protection,
                expected,
                "{stored} to {tried}"
            );
        }
    }

    #[test]
    fn no_port_counts_as_closed_while_the_kernel_lacks_the_policy() {
        for enforcement in [EnforcementState::WaitingForSync, EnforcementState::Failed] {
            let report = NodeReportStatus { state: enforcement, ..NodeReportStatus::default() };
            let state = Coverage::of_report(&report, |_| None).state();
            assert!(state.policy_may_be_old && state.can_bypass_policy(), "{state:?}");
        }
    }
}
