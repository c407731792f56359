//! Tells the policies that select this host from those that select only other hosts. The decider, which finds the rule of each recorded
//! connection, then need not load the latter. A large cluster has many of them, and their changes need no work either.

use std::collections::HashSet;
use std::ops::RangeInclusive;

use appliance_cluster::records::MEMBERS;
use appliance_dataplane::traffic::RuleNames;
use appliance_resources::nat::admission;
use appliance_resources::node_configuration::is_setting_of_other_node;
use appliance_resources::{EndpointReport, Kind, NodeReportStatus, ResourceKey};
use appliance_storage::{Key, Reader, Revision};

use crate::keys::is_needed;

/// The policies that select an endpoint of this host.
pub(super) struct OwnPolicies {
    /// The endpoints in the NodeReport, with their policies as `tier/name`. These include endpoints that wait for their interface.
    endpoints: Vec<EndpointReport>,
    /// The policies in the kernel, if the report has no room for all names.
    unlisted: Option<RuleNames>,
    /// [`Reader::restores`] at the time of the report.
    restores: u64,
}

impl OwnPolicies {
    /// The policies that the stored policy has for this host at the revision of the report.
    pub(super) fn of(report: &NodeReportStatus, names: &RuleNames, restores: u64) -> OwnPolicies {
        let is_cut = report.endpoints.iter().any(|endpoint| endpoint.unlisted_policies.is_some());

        OwnPolicies { endpoints: report.endpoints.clone(), unlisted: is_cut.then(|| names.clone()), restores }
    }

    /// Whether a later report shows that the same policies select this host.
    pub(super) fn is_current(&self, report: &NodeReportStatus) -> bool {
        self.unlisted.is_none() && self.endpoints == report.endpoints
    }

    /// Whether the changes that lead from the first to the last of these revisions are only for hosts other than `node`. The result is false
    /// if the store no longer has them in memory.
    pub(super) fn are_for_others(
        &self,
        reader: &Reader,
        revisions: RangeInclusive<Revision>,
        node: &str,
    ) -> bool {
        let Some((newest, events)) = reader.recent_events(*revisions.start()) else { return false };
        if newest < *revisions.end() || reader.restores() != self.restores {
            return false;
        }

        let is_excluded = self.excludes();
        let members = Key::from(MEMBERS);
        let is_for_others = |key: &Key| match key.as_str().and_then(ResourceKey::parse) {
            Some(object) => is_excluded(&object) || is_setting_of_other_node(&object, node),
            None => !is_needed(key) && !key.starts_with(&members),
        };
        events
            .iter()
            .filter(|event| revisions.contains(&event.revision))
            .all(|event| is_for_others(&event.key))
    }

    /// Returns a function that says whether an object is a policy for other hosts only.
    pub(super) fn excludes(&self) -> impl Fn(&ResourceKey) -> bool + use<> {
        let lists = self
            .endpoints
            .iter()
            .flat_map(|endpoint| [&endpoint.ingress_policies, &endpoint.egress_policies]);
        let names = lists.flat_map(|list| list.iter());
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
    let endpoint = EndpointReport {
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
        |report: &NodeReportStatus| keys.each_ref().map(OwnPolicies::of(report, &kernel, 0).excludes());
    assert_eq!(excluded(&report), [false, false, false, true]);
    let beside_nat = ResourceKey::global(Kind::GlobalNetworkPolicy, "appliance-nat-web");
    assert!(!OwnPolicies::of(&report, &kernel, 0).excludes()(&beside_nat));
    report.endpoints[0].unlisted_policies = Some(30_000);
    assert_eq!(excluded(&report), [false, false, false, true], "the kernel lacks the last one too");
}

#[cfg(test)]
#[tokio::test]
async fn only_policies_and_settings_of_other_hosts_are_skipped() {
    use serde_json::json;

    let node = appliance_registry::testing::TestRegistry::start().await;
    let reader = node.registry.reader();
    let endpoint =
        EndpointReport { ingress_policies: vec!["default/own".into()].into(), ..Default::default() };
    let mut report = NodeReportStatus { endpoints: vec![endpoint], ..Default::default() };
    let own = OwnPolicies::of(&report, &RuleNames::default(), reader.restores());
    let first = reader.revision();

    for (kind, name, spec, is_skipped) in [
        ("GlobalNetworkPolicy", "other", json!({}), true),
        ("Node", "h2", json!({}), true),
        ("FelixConfiguration", "node.h2", json!({}), true),
        ("GlobalNetworkPolicy", "own", json!({}), false),
        ("StagedGlobalNetworkPolicy", "other", json!({}), false),
        ("Node", "h1", json!({}), false),
        ("FelixConfiguration", "default", json!({}), false),
        ("GlobalNetworkSet", "office", json!({"nets": ["192.0.2.0/24"]}), false),
        ("HostEndpoint", "h2", json!({"node": "h2", "interfaceName": "eth0"}), false),
    ] {
        let before = reader.revision();
        node.put(kind, name, spec).await;

        assert_eq!(own.are_for_others(reader, before..=reader.revision(), "h1"), is_skipped, "{kind} {name}");
    }

    assert!(own.are_for_others(reader, first..=first.next(), "h1"), "the kernel lacks the later changes");
    assert!(
        !own.are_for_others(reader, reader.revision()..=reader.revision().next(), "h1"),
        "the store lacks it"
    );

    let of_other_history = OwnPolicies::of(&report, &RuleNames::default(), reader.restores() + 1);
    assert!(!of_other_history.are_for_others(reader, first..=first.next(), "h1"));

    assert!(own.is_current(&report));
    report.endpoints[0].ingress_policies = vec!["default/own".into(), "default/other".into()].into();
    assert!(!own.is_current(&report), "a changed policy has begun to select this host");
}
