//! What the calculation contributes to the report of this node: its endpoints, their policies, and the objects that it refuses.
//!
//! The report names each policy of each endpoint, as in `default/web`. An endpoint can have thousands, and most changes touch one.
//! So the names are not part of the calculation: they are written after the kernel has the change, and only for the changed policies.

use std::sync::Arc;

use appliance_resources::host::state::Gap;
use appliance_resources::{EndpointReport, Refusal, SettingReport, SharedList, UncoveredInterface};

use crate::policy::policy_list::PolicyList;
use crate::policy::rules::Rules;

/// Upper limit for the names of policies in one report, which then need about 500 kB. An endpoint whose names do not fit reports
/// only their number.
const REPORTED_POLICIES_MAX: usize = 25_000;

/// The report for the operator.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DesiredReport {
    /// Every endpoint of this node, sorted by kind, namespace and name. [`DesiredReport::endpoints`] adds their policies.
    pub endpoints: Vec<EndpointReport>,
    /// The policies of each of these endpoints, in the same order.
    pub policies: Vec<EndpointPolicies>,
    /// Resources that are not enforced as written, sorted by kind and name.
    pub refusals: Vec<Refusal>,
    /// The open interfaces of a host that has endpoints.
    pub uncovered: Vec<UncoveredInterface>,
    /// The interfaces that rules no longer match.
    pub renamed: Vec<Gap>,
    /// The effective settings.
    pub settings: Vec<SettingReport>,
}

/// The policies of one endpoint in the order of evaluation. Each list has policies of one tier.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EndpointPolicies {
    pub(super) ingress: Vec<Arc<PolicyList>>,
    pub(super) egress: Vec<Arc<PolicyList>>,
}

impl DesiredReport {
    /// The endpoints, with `tier/policy` for each of their policies.
    pub fn endpoints(&self) -> Vec<EndpointReport> {
        self.endpoints_after(&DesiredReport::default(), Vec::new())
    }

    /// The same result, but faster: it reuses the names in `old_endpoints`, which must be the endpoints of the report `old`.
    pub(crate) fn endpoints_after(
        &self,
        old: &DesiredReport,
        old_endpoints: Vec<EndpointReport>,
    ) -> Vec<EndpointReport> {
        let no_policies = EndpointPolicies::default();
        let mut old_endpoints = old_endpoints.into_iter().zip(&old.policies);
        let mut room = REPORTED_POLICIES_MAX;

        let mut endpoints = self.endpoints.clone();
        for (endpoint, new) in endpoints.iter_mut().zip(&self.policies) {
            // The old endpoint at this position can be another one. Then fewer names are reused, and the result is still right.
            let (reported, old) = old_endpoints.next().unwrap_or((EndpointReport::default(), &no_policies));

            let count: usize = new.lists().map(|list| list.len()).sum();
            if count > room {
                endpoint.unlisted_policies = Some(count as u64);
                continue;
            }

            room -= count;
            endpoint.ingress_policies = update_names(reported.ingress_policies, &old.ingress, &new.ingress);
            endpoint.egress_policies = update_names(reported.egress_policies, &old.egress, &new.egress);
        }
        endpoints
    }
}

impl EndpointPolicies {
    /// The lists of both directions.
    pub(super) fn lists(&self) -> impl Iterator<Item = &Arc<PolicyList>> {
        self.ingress.iter().chain(&self.egress)
    }
}

/// Turns the `names` of the `old` policies into those of the `new` ones. It keeps the common prefix and the common suffix, and writes
/// only the names between them. For example, from `a b c d` to `a x d`, it replaces `b c` by `x`.
fn update_names(mut names: SharedList, old: &[Arc<PolicyList>], new: &[Arc<PolicyList>]) -> SharedList {
    // There are no names if the old report had no room for them.
    let old = Vec::from_iter(old.iter().flat_map(|list| list.iter()).take(names.len()));
    let new = Vec::from_iter(new.iter().flat_map(|list| list.iter()));

    let prefix = common_length(old.iter().copied(), new.iter().copied());
    let suffix = common_length(old[prefix..].iter().copied().rev(), new[prefix..].iter().copied().rev());

    let replaced = prefix..names.len() - suffix;
    let written = Vec::from_iter(new[prefix..new.len() - suffix].iter().map(|policy| policy.name_in_tier()));

    // A policy with new rules keeps its name. Then the list stays shared with the published report.
    if names[replaced.clone()] != written {
        names.to_mut().splice(replaced, written);
    }
    names
}

/// The number of policies with which both sequences begin. A parsed policy never changes, so its address identifies it.
fn common_length<'a>(
    old: impl Iterator<Item = &'a Arc<Rules>>,
    new: impl Iterator<Item = &'a Arc<Rules>>,
) -> usize {
    old.zip(new).take_while(|(old, new)| Arc::ptr_eq(old, new)).count()
}
