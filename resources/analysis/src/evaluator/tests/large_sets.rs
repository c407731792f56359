//! Large network sets: selectors share them.

use super::*;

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
