//! Large network sets: selectors share them, and a comparison of two states does not grow with the selectors.

use appliance_resources::ReportedAddresses;

use super::*;
use crate::released::impact::RuleImpact;
use crate::tracer::PreparedPolicy;

/// A set with the label `role: app<number>`. No other set has its networks.
fn set(number: usize, networks: usize) -> AnyResource {
    let mut set = appliance_resources::GlobalNetworkSet::default();
    set.metadata.name = format!("set{number}");
    set.metadata.labels.insert("role".to_owned(), format!("app{number}"));
    set.spec.nets =
        (0..networks).map(|at| format!("{}.{}.{}.0/25", 11 + number, at / 256, at % 256)).collect();
    set.into()
}

#[test]
fn selectors_share_the_networks_of_large_and_of_many_small_sets() {
    for (sets, networks) in [(2, 10_000), (40, 500), (200, 100)] {
        let changes = (0..sets).map(|number| set(number, networks)).map(|set| (set.key(), Some(set)));
        let cluster = ClusterPolicy::default().with_changes(changes.collect());
        let selected =
            |number| cluster.members.addresses(&format!("role != 'app{number}'").parse().unwrap()).unwrap();
        let all: Vec<_> = (0..100).map(|number| selected(number * 10)).collect();
        let parts = all.iter().flat_map(|addresses| addresses.0.iter());
        let copies: BTreeMap<_, _> = parts.map(|part| (Arc::as_ptr(part), part.len())).collect();
        assert!(copies.values().sum::<usize>() <= 2 * sets * networks, "{sets} sets");
        let is_member = |number: u8| all[0].contains([11 + number, 0, 99, 127].into());
        assert_eq!([is_member(0), is_member(1)], [false, true]);
    }
}

#[test]
fn impact_of_many_selectors_for_a_large_set_is_complete() {
    let mut stored =
        objects(&format!("{ENDPOINTS}\nGlobalNetworkPolicy | name: open | ingress: [{{action: Allow}}]"));
    stored.push(set(0, 50_000));
    let rule = |number| {
        let (source, port) = (format!("{{selector: role != 'x{number}'}}"), 8_000 + number);
        format!("{{action: Deny, protocol: TCP, source: {source}, destination: {{ports: [{port}]}}}},")
    };
    let policy = format!(
        "GlobalNetworkPolicy | name: apps | order: 1, ingress: [{}]",
        (0..100).map(rule).collect::<String>()
    );
    let before = PreparedPolicy::new(stored, &ReportedAddresses::default(), Vec::new());
    let after = before
        .with_changes(objects(&policy).into_iter().map(|policy| (policy.key(), Some(policy))).collect());
    let impact = RuleImpact::new(&before, &after, &|| true).unwrap();
    assert!(impact.incomplete.is_empty());
    let [change] = &impact.verdicts[..] else { panic!("{impact:?}") };
    assert_eq!(
        [&change.ports[0], &change.from[0], &change.from[32]],
        ["8000-8099", "11.0.0.0/25", "49968 more"]
    );
    assert_eq!(RuleImpact::new(&before, &after, &|| false), None, "a stopped search has no result");
}
