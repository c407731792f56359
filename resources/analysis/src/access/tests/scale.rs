//! The work for many hosts, many rules and long lists. A search asks `may_continue` for each step, so the calls measure its work.

use std::cell::Cell;

use appliance_resources::{AnyResource, GlobalNetworkSet};

use super::*;
use crate::evaluator::COMPARED_RULES;

fn with_steps<R>(calculate: impl FnOnce(&dyn Fn() -> bool) -> R) -> (R, usize) {
    let steps = Cell::new(0);
    let result = calculate(&|| {
        steps.set(steps.get() + 1);
        true
    });
    (result, steps.get())
}

fn fleet_change(count: u8, policy: &str) -> (AccessChange, usize) {
    let hosts: String = (1..=count).map(|number| protected(number, "role: web")).collect();
    let before = cluster(&hosts, (1..=count).map(network));
    let after = with(&before, policy);

    with_steps(|may_continue| AccessChange::new(&before, &after, &ChangeScope::default(), may_continue))
}

fn table_steps(policy: &PreparedPolicy) -> usize {
    let (table, steps) = with_steps(|may_continue| AccessTable::new(policy, "h1", None, may_continue));
    assert!(!table.unknown.contains(&Unknown::LimitReached));
    steps
}

#[test]
fn equal_hosts_are_searched_once() {
    let policy = rule("web", "Allow", 80, "");
    let (change, steps) = fleet_change(250, &policy);

    assert_eq!(change.groups[0].hosts.len(), 250);
    assert_eq!(steps, fleet_change(1, &policy).1);
}

#[test]
fn own_subnets_and_programs_at_other_ports_need_no_further_search() {
    let with_subnet = |number: u8| {
        let text =
            serde_json::to_string(&network(number)).unwrap().replace("10.1.0.", &format!("10.1.{number}."));
        serde_json::from_str::<HostNetwork>(&text).unwrap()
    };
    let change = |count: u8, source: &str| {
        let before = cluster(
            &(1..=count).map(|number| protected(number, "")).collect::<String>(),
            (1..=count).map(with_subnet),
        );
        let after = with(&before, &rule("web", "Allow", 80, source));

        let mut scope = ChangeScope::default();
        for number in 1..=count {
            let listener = Listener::new(TCP, [0, 0, 0, 0].into(), 40_000 + u16::from(number));
            scope.inventories.insert(
                format!("h{number}"),
                Inventory::new(with_subnet(number), [listener].into(), Groups::new()),
            );
        }
        with_steps(|may_continue| AccessChange::new(&before, &after, &scope, may_continue))
    };

    assert!(change(10, "").1 < 2 * change(1, "").1);
    assert_eq!(change(3, "interfaces: [lan0], nets: [10.1.2.9/32]").0.groups[0].hosts, ["h2"]);
}

#[test]
fn host_that_a_rule_names_is_not_like_the_others() {
    for (spec, expected) in [
        ("selector: appliance/host == 'h2', ingress: [{action: Allow}]", vec!["h2"]),
        ("ingress: [{action: Allow, destination: {nets: [203.0.113.2/32]}}]", vec!["h2"]),
        ("ingress: [{action: Allow, source: {nets: [203.0.113.2/32]}}]", vec!["h1", "h3"]),
    ] {
        let (change, _) = fleet_change(3, &format!("GlobalNetworkPolicy | name: p | {spec}"));
        assert_eq!(
            Vec::from_iter(
                change.groups.into_iter().filter(|group| !group.rows.is_empty()).map(|group| group.hosts)
            ),
            [expected],
            "{spec}"
        );
    }
}

#[test]
fn denied_clients_and_open_ports_do_not_multiply() {
    let steps = |count: u16| {
        let mut policy = protected(1, "");
        for number in 0..count {
            let denied = format!("{{action: Deny, source: {{nets: ['2001:db8:{number}::9/128']}}}}");
            policy += &format!("GlobalNetworkPolicy | name: d{number} | ingress: [{denied}]\n");
            policy += &rule(&format!("p{number}"), "Allow", 10_000 + number, "");
        }
        table_steps(&cluster(&policy, [network(1)]))
    };

    assert!(steps(200) < 2 * steps(100));
}

#[test]
fn clients_that_no_rule_names_are_judged_once_for_all_ports() {
    let compared_rules = |count: u16| {
        let rules =
            (0..count).map(|at| rule(&format!("p{at}"), "Allow", 10_000 + at, "nets: [192.0.2.0/24]"));
        let policy = cluster(&(protected(1, "") + &rules.collect::<String>()), [network(1)]);

        COMPARED_RULES.set(0);
        AccessTable::new(&policy, "h1", None, &|| true);
        COMPARED_RULES.get()
    };

    assert_eq!(compared_rules(20) - compared_rules(10), 10);
}

#[test]
fn long_list_needs_as_many_packets_as_one_address() {
    let policy =
        cluster(&(protected(1, "") + &rule("web", "Allow", 80, "selector: has(listed)")), [network(1)]);
    let steps = |count: usize| {
        let mut list = GlobalNetworkSet::default();
        list.metadata.name = "list".to_owned();
        list.metadata.labels.insert("listed".to_owned(), "true".to_owned());
        list.spec.nets = (0..count).map(|at| format!("11.{}.{}.0/25", at / 256, at % 256)).collect();

        let list = AnyResource::from(list);
        table_steps(&policy.with_changes([(list.key(), Some(list))].into()))
    };

    assert_eq!(steps(20_000), steps(1));
}
