//! Tells the policies that select this host from those that select only other hosts. The decider, which finds the rule of each recorded
//! connection, then need not load the latter. A large cluster has many of them.

use std::collections::HashSet;

use appliance_dataplane::traffic::RuleNames;
use appliance_resources::nat::admission;
use appliance_resources::{Kind, NodeReportStatus, ResourceKey, SharedList};

/// The policies that select an endpoint of this host.
pub(super) struct OwnPolicies {
    /// The names that the NodeReport lists, as `tier/name`. These include the policies of endpoints that wait for their interface.
    listed: Vec<SharedList>,
    /// The policies in the kernel, if the report has no room for all names.
    unlisted: Option<RuleNames>,
}

impl OwnPolicies {
    /// The policies that the stored policy has for this host at the revision of the report.
    pub(super) fn of(report: &NodeReportStatus, names: &RuleNames) -> OwnPolicies {
        let is_cut = report.endpoints.iter().any(|endpoint| endpoint.unlisted_policies.is_some());
        let lists = report
            .endpoints
            .iter()
            .flat_map(|endpoint| [&endpoint.ingress_policies, &endpoint.egress_policies]);
        OwnPolicies { listed: lists.cloned().collect(), unlisted: is_cut.then(|| names.clone()) }
    }

    /// Returns a function that says whether an object is a policy for other hosts only.
    pub(super) fn excludes(&self) -> impl Fn(&ResourceKey) -> bool + use<> {
        let names = self.listed.iter().flat_map(|list| list.iter());
        let listed: HashSet<Box<str>> =
            names.filter_map(|name| Some(name.split_once('/')?.1.into())).collect();
        let unlisted = self.unlisted.clone();
        move |key| {
            matches!(key.kind, Kind::GlobalNetworkPolicy | Kind::NetworkPolicy)

                // A policy that is named like the derived policy of a NatPolicy is always loaded, because it changes the name that the
                // derived one has in the kernel.
                && admission::nat_name(&key.name).is_none()
                && !listed.contains(key.full_name().as_str())
                && !unlisted.as_ref().is_some_and(|kernel| kernel.has(key))
        }
    }
}

#[test]
fn only_policies_that_the_report_lacks_are_excluded() {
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
    let kernel = RuleNames::default();
    let excluded =
        |report: &NodeReportStatus| keys.each_ref().map(OwnPolicies::of(report, &kernel).excludes());
    assert_eq!(excluded(&report), [false, false, false, true]);
    let beside_nat = ResourceKey::global(Kind::GlobalNetworkPolicy, "appliance-nat-web");
    assert!(!OwnPolicies::of(&report, &kernel).excludes()(&beside_nat));
    report.endpoints[0].unlisted_policies = Some(30_000);
    assert_eq!(excluded(&report), [false, false, false, true], "the kernel lacks the last one too");
}
