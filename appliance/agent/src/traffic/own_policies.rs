//! Tells the policies of this host from those of others, which decide about none of its connections.

use std::collections::HashSet;

use appliance_resources::{Kind, NodeReportStatus, ResourceKey, SharedList};

/// The policies that select an endpoint of this host, as `tier/name`. `None` if any policy may.
#[derive(Default)]
pub(super) struct OwnPolicies(Option<Vec<SharedList>>);

impl OwnPolicies {
    /// Those of the stored policy at the revision of the report.
    pub(super) fn of(report: &NodeReportStatus) -> OwnPolicies {
        let is_complete = report.endpoints.iter().all(|endpoint| endpoint.unlisted_policies.is_none());
        let lists = report
            .endpoints
            .iter()
            .flat_map(|endpoint| [&endpoint.ingress_policies, &endpoint.egress_policies]);
        OwnPolicies(is_complete.then(|| lists.cloned().collect()))
    }

    /// Returns the test whether an object is a policy for other hosts only.
    pub(super) fn excludes(&self) -> impl Fn(&ResourceKey) -> bool + use<> {
        let own: Option<HashSet<Box<str>>> = self.0.as_ref().map(|lists| {
            lists
                .iter()
                .flat_map(|list| list.iter())
                .filter_map(|name| Some(name.split_once('/')?.1.into()))
                .collect()
        });
        move |key| {
            matches!(key.kind, Kind::GlobalNetworkPolicy | Kind::NetworkPolicy)
                && own.as_ref().is_some_and(|own| !own.contains(key.full_name().as_str()))
        }
    }
}

#[test]
fn only_policies_that_a_complete_report_lacks_are_excluded() {
    let endpoint = appliance_resources::EndpointReport {
        ingress_policies: vec!["default/web".into()].into(),
        egress_policies: vec!["ops/shop/db".into()].into(),
        ..Default::default()
    };
    let mut report = NodeReportStatus { endpoints: vec![endpoint], ..Default::default() };
    let keys = [
        ResourceKey::global(Kind::GlobalNetworkPolicy, "web"),
        ResourceKey::namespaced(Kind::NetworkPolicy, "shop", "db"),
        ResourceKey::global(Kind::StagedGlobalNetworkPolicy, "db"),
        ResourceKey::global(Kind::GlobalNetworkPolicy, "db"),
    ];
    let excluded = |report: &NodeReportStatus| keys.each_ref().map(OwnPolicies::of(report).excludes());
    assert_eq!(excluded(&report), [false, false, false, true]);
    report.endpoints[0].unlisted_policies = Some(30_000);
    assert_eq!(excluded(&report), [false; 4]);
}
