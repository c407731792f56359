//! What the calculation contributes to the report of this node.

use std::sync::Arc;

use appliance_resources::host::state::Gap;
use appliance_resources::{EndpointReport, Refusal, SettingReport, SharedList, UncoveredInterface};

use crate::policy::policy_list::PolicyList;
use crate::policy::rules::Rules;

/// The enforced policies of an endpoint in the order of evaluation: for incoming packets, and for outgoing ones.
pub(crate) type Listed = [Vec<Arc<PolicyList>>; 2];

/// The report for the operator.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DesiredReport {
    /// Every endpoint of this node, sorted by kind, namespace and name. [`DesiredReport::endpoints`] adds their policies.
    pub endpoints: Vec<EndpointReport>,
    /// For each endpoint, its policies for both directions. Their names are written only after the kernel has the change.
    pub policies: Vec<Listed>,
    /// Resources that are not enforced as written, sorted by kind and name.
    pub refusals: Vec<Refusal>,
    /// The open interfaces of a host that has endpoints.
    pub uncovered: Vec<UncoveredInterface>,
    /// The interfaces that rules no longer match.
    pub renamed: Vec<Gap>,
    /// The effective settings.
    pub settings: Vec<SettingReport>,
}

/// The names of policies in one report, with about 500 kB. Further endpoints have only their number.
const REPORTED_POLICIES_MAX: usize = 25_000;

impl DesiredReport {
    /// The endpoints, with `tier/policy` for each of their policies.
    pub fn endpoints(&self) -> Vec<EndpointReport> {
        self.endpoints_after(&DesiredReport::default(), Vec::new())
    }

    /// The same, with the unchanged names taken from `known`, the endpoints of the `earlier` report.
    pub(crate) fn endpoints_after(
        &self,
        earlier: &DesiredReport,
        known: Vec<EndpointReport>,
    ) -> Vec<EndpointReport> {
        let (mut room, none) = (REPORTED_POLICIES_MAX, Listed::default());
        let mut known = known.into_iter().zip(&earlier.policies);
        let with_policies = |(endpoint, policies): (&EndpointReport, &Listed)| {
            let (known, [ingress, egress]) = known.next().unwrap_or((EndpointReport::default(), &none));
            let count: usize = policies.iter().flatten().map(|list| list.len()).sum();
            let Some(left) = room.checked_sub(count) else {
                return EndpointReport { unlisted_policies: Some(count as u64), ..endpoint.clone() };
            };
            room = left;
            let ingress_policies = names(&policies[0], ingress, known.ingress_policies);
            let egress_policies = names(&policies[1], egress, known.egress_policies);
            EndpointReport { ingress_policies, egress_policies, ..endpoint.clone() }
        };
        self.endpoints.iter().zip(&self.policies).map(with_policies).collect()
    }
}

/// The names of these policies. `known` has those of the `earlier` ones, or none.
fn names(now: &[Arc<PolicyList>], earlier: &[Arc<PolicyList>], mut known: SharedList) -> SharedList {
    let [now, mut earlier] =
        [now, earlier].map(|lists| Vec::from_iter(lists.iter().flat_map(|list| list.iter())));
    earlier.truncate(known.len());
    let is_same = |(one, other): &(&&Arc<Rules>, &&Arc<Rules>)| Arc::ptr_eq(one, other);
    let start = now.iter().zip(&earlier).take_while(is_same).count();
    let end = now[start..].iter().rev().zip(earlier[start..].iter().rev()).take_while(is_same).count();
    let replaced = start..known.len() - end;
    let new = Vec::from_iter(now[start..now.len() - end].iter().map(|policy| policy.name_in_tier()));
    if known[replaced.clone()] != new {
        known.to_mut().splice(replaced, new);
    }
    known
}
