//! The search for changed verdicts, compared with the evaluation of all packets.

use appliance_resources::Kind;
use appliance_resources::address::{Family, number};
use appliance_resources::packet::Path;

use super::changed_verdicts::{Budget, changed_verdicts};
use super::paths::paths;
use crate::evaluator::tests::random::RandomPolicy;
use crate::evaluator::tests::{evaluator, host};
use crate::evaluator::{Area, ClusterPolicy, Difference, Dimension, Evaluator};

const SEEDS: u32 = 24;

/// The fields of all packets that the random policy can distinguish, in the order of the dimensions.
fn packets() -> Vec<[u128; 5]> {
    let ports = [6, 17].into_iter().flat_map(|protocol| {
        (80..85).flat_map(move |port| (80..85).map(move |source| [protocol, port, source]))
    });
    let messages = ports.chain([[1, 8, 0], [1, 8, 1], [1, 0, 1], [4, 0, 0], [47, 0, 0], [50, 0, 0]]);
    let addresses = || (1..7).map(|last| number([10, 0, 0, last].into()));
    let all = |[protocol, port, source]: [u128; 3]| {
        addresses().flat_map(move |from| addresses().map(move |to| [protocol, port, source, from, to]))
    };
    messages.flat_map(all).collect()
}

#[test]
fn search_finds_exactly_the_packets_with_another_verdict() {
    let cell = |fields: [u128; 5]| {
        let values = Dimension::ALL.into_iter().zip(fields);
        (
            fields,
            values.fold(Area::all(Family::V4), |area, (dimension, value)| {
                area.with_value(dimension, Some(value))
            }),
        )
    };
    let cells: Vec<_> = packets().into_iter().map(cell).collect();
    let mut seeds_with_changes = 0;
    for seed in 0..SEEDS {
        let mut random = RandomPolicy::new(seed);
        let objects = random.cluster();
        let changes = random.changes(&objects);
        let cluster = ClusterPolicy::default()
            .with_changes(objects.into_iter().map(|object| (object.key(), Some(object))).collect());
        let before = Evaluator::in_cluster(host(), &cluster);
        let after = Evaluator::in_cluster(host(), &cluster.with_changes(changes));
        let mut budget = Budget::new(&|| true);
        let found = changed_verdicts(&before, &after, &mut budget);
        let found: Vec<_> = found.iter().map(|change| (change, change.packets())).collect();
        let (interface, kind) =
            if seed % 4 == 0 { ("cali1", Kind::WorkloadEndpoint) } else { ("eth0", Kind::HostEndpoint) };
        let endpoint = after.own_endpoints().get(interface).or(before.own_endpoints().get(interface));
        let Some(endpoint) = endpoint.filter(|_| budget.incomplete.is_empty()) else { continue };
        let difference = Difference::of_host(&before, &after);
        seeds_with_changes += u32::from(found.iter().any(|(change, _)| change.endpoint == *endpoint));
        for (path, direction) in paths(interface, kind) {
            let place = (endpoint, direction, matches!(path, Path::Through { .. }), Family::V4);
            let found: Vec<_> = found
                .iter()
                .filter(|(change, packets)| {
                    (&change.endpoint, change.direction, change.is_forwarded, packets.family) == place
                })
                .collect();
            for (fields, cell) in &cells {
                let packet = cell.first_packet(&path);
                let [old, new] = [&before, &after].map(|state| state.evaluate_connection(&packet).verdict());
                let has_packet = |area: &Area| {
                    Dimension::ALL
                        .into_iter()
                        .zip(*fields)
                        .all(|(dimension, value)| area.contains(dimension, value))
                };
                let listed: Vec<_> = found
                    .iter()
                    .filter(|(_, packets)| has_packet(packets))
                    .map(|(change, _)| change.verdict)
                    .collect();
                assert_eq!(listed, Vec::from_iter((old != new).then_some(new)), "seed {seed}: {packet:?}");
                assert!(old == new || difference.concerns(&packet), "seed {seed}: {packet:?}");
            }
        }
    }
    assert!(seeds_with_changes > SEEDS / 4, "only {seeds_with_changes} seeds change a verdict");
}

#[test]
fn change_at_some_interfaces_names_them() {
    let with = |rule: &str| {
        evaluator(&format!(
            "HostEndpoint | name: all | node: h1, interfaceName: '*'
             GlobalNetworkPolicy | name: p | applyOnForward: true, ingress: [{{action: Allow, protocol: 50, source: {{interfaces: [eth0]}}}}, {rule}]"
        ))
    };
    for (conditions, expected) in [
        ("source: {}", &[(None, false), (None, true)][..]),
        ("source: {interfaces: ['wg*']}", &[(Some("from wg*"), false), (Some("from wg*"), true)]),
        ("destination: {interfaces: ['*']}", &[(None, true)]),
        (
            "source: {interfaces: [wg0]}, destination: {interfaces: [eth1]}",
            &[(Some("from wg0 to eth1"), true)],
        ),
    ] {
        let after = with(&format!("{{action: Allow, ipVersion: 4, protocol: 47, {conditions}}}"));
        let found = changed_verdicts(&with(""), &after, &mut Budget::new(&|| true));
        let places: Vec<_> =
            found.iter().map(|change| (change.interface.as_deref(), change.is_forwarded)).collect();
        assert_eq!(places, expected, "{conditions}");
    }
}
