//! The rows that a change changes.

use super::*;
use crate::exposure::{Detail, Exposure};

const MASQUERADE: &str = "NatPolicy | name: out | selector: all(), 'on': [lan0], masquerade: {outOn: [eth0]}";

fn forward(port: u16, to: &str) -> String {
    format!(
        "NatPolicy | name: in | selector: all(), portForward: {{protocol: TCP, port: {port}, toAddress: {to}}}"
    )
}

#[track_caller]
fn check(before: &PreparedPolicy, after: &PreparedPolicy, expected: &str) {
    check_lines(lines(before, after), expected);
}

fn lines(before: &PreparedPolicy, after: &PreparedPolicy) -> impl Iterator<Item = String> {
    let scope = ChangeScope {
        hosts: Some(["h1".to_owned()].into()),
        inventories: [("h1".to_owned(), inventory(before.network("h1").unwrap().without_own_nat()))].into(),
        ..ChangeScope::default()
    };
    let line = |row: ChangedRow| {
        format!("{}: {} -> {} | lost: {}", target_text(&row.target), row.before, row.after, row.lost)
    };

    let rows =
        AccessChange::new(before, after, &scope, &|| true).groups.into_iter().flat_map(|group| group.rows);
    rows.filter(|row| !row.is_housekeeping()).map(line)
}

#[test]
fn first_protection_narrows_and_closes_ports() {
    let open = cluster(&rule("db", "Allow", 5432, "nets: [10.1.0.7/32]"), [docker_network()]);

    check(
        &open,
        &with(&open, &protected(1, "")),
        "Incoming 5432/tcp (postgres): anyone -> 10.1.0.7 | lost: anyone except 10.1.0.7
         Incoming 6000-6001/tcp (X): anyone -> nobody | lost: anyone
         Incoming 8080/tcp: any IPv6 address; any IPv4 address (to 172.17.0.2:80) -> nobody | lost: anyone
         Incoming all other ports: anyone -> nobody | lost: anyone
         Forwarded all ports out on docker0: anyone -> anyone on docker0 | lost: anyone on eth0, lan0",
    );
}

#[test]
fn label_of_a_client_changes_the_row_of_its_server() {
    let hosts = protected(1, "") + &protected(2, "role: web") + &protected(3, "role: web");
    let before = cluster(&(hosts + &rule("db", "Allow", 5432, "selector: role == 'web'")), [network(1)]);

    check(
        &before,
        &with(&before, &protected(3, "")),
        "Incoming 5432/tcp (postgres): role=web (2 hosts) -> role=web (1 host) | lost: 203.0.113.3",
    );
}

#[test]
fn port_that_loses_one_of_its_clients_closes_on_the_interface_of_that_client() {
    let clients = |nets: &str| rule("db", "Allow", 5432, &format!("nets: [{nets}]"));
    let before =
        cluster(&(protected(1, "") + &clients("10.1.0.7/32, 10.1.0.9/32, 192.0.2.9/32")), [network(1)]);
    let after = with(&before, &clients("10.1.0.7/32, 192.0.2.9/32"));

    let preview =
        Exposure::of_change(Some(&before), &after, "h1", &inventory(network(1)), Detail::WithoutRules);
    let database = preview.services.iter().find(|service| service.port == 5432).unwrap();
    assert_eq!(Vec::from_iter(&database.closes_on), ["lan0"]);
}

#[test]
fn narrower_rule_changes_nothing_but_a_limit_does() {
    let before = cluster(&(protected(1, "") + &rule("wide", "Allow", 80, "")), [network(1)]);
    let limited = "Allow, metadata: {annotations: {appliance/limit: 6/30s}}";

    check(&before, &with(&before, &rule("narrow", "Allow", 80, "nets: [10.0.0.0/8]")), "");
    check(
        &before,
        &with(&before, &rule("ssh", limited, 22, "")),
        "Incoming 22/tcp (sshd): anyone -> anyone (limit 6/30s) | lost: nobody",
    );
}

#[test]
fn removed_masquerade_is_a_loss_with_and_without_an_endpoint() {
    for policy in [String::new(), protected(1, "")] {
        let without = cluster(&policy, [network(1)]);
        check(
            &with(&without, MASQUERADE),
            &without,
            "Forwarded all ports out on eth0: anyone on lan0 (masqueraded) -> nobody | lost: anyone on lan0",
        );
    }
}

#[test]
fn removed_masquerade_is_a_loss_while_forwarding_stays_on() {
    let without = cluster("", [HostNetwork { forwards_ipv4: true, ..network(1) }]);

    check(
        &with(&without, MASQUERADE),
        &without,
        "Forwarded all ports out on eth0: anyone on eth0; anyone on lan0 (masqueraded) -> anyone | lost: anyone on lan0",
    );
}

#[test]
fn forward_takes_its_port_from_the_program_and_from_an_earlier_target() {
    let local = cluster("", [network(1)]);
    let forwarded = with(&local, &forward(5432, "10.1.0.5"));

    check(
        &local,
        &forwarded,
        "Incoming 5432/tcp (postgres): anyone -> any IPv6 address; any IPv4 address (to 10.1.0.5) | lost: any IPv4 address",
    );
    check(
        &forwarded,
        &with(&local, &forward(5432, "10.1.0.6")),
        "Incoming 5432/tcp (postgres): any IPv6 address; any IPv4 address (to 10.1.0.5) \
         -> any IPv6 address; any IPv4 address (to 10.1.0.6) | lost: any IPv4 address",
    );
}

#[test]
fn blocks_appear_only_in_their_own_change() {
    let block = |last: u8| {
        format!(
            "GlobalNetworkSet | name: b{last}, labels: {{appliance/block: 'true'}} | nets: [192.0.2.{last}/32]\n"
        )
    };
    let before = cluster(&(protected(1, "") + &block(1)), [network(1)]);

    check(
        &before,
        &with(&before, &rule("web", "Allow", 80, "")),
        "Incoming 80/tcp: nobody -> anyone | lost: nobody",
    );
    check(&before, &with(&before, &block(9)), "Incoming 22/tcp (sshd): anyone except 192.0.2.1 -> anyone except 192.0.2.1, 192.0.2.9 | lost: 192.0.2.9
         Incoming ping: anyone except 192.0.2.1 -> anyone except 192.0.2.1, 192.0.2.9 | lost: 192.0.2.9");
}

#[test]
fn datagrams_arrive_even_if_their_replies_are_denied() {
    let untracked = |direction: &str, action: &str, end: &str| {
        let [tcp, udp] = ["TCP", "UDP"]
            .map(|name| format!("{{action: {action}, protocol: {name}, {end}: {{ports: [514]}}}}"));
        format!(
            "GlobalNetworkPolicy | name: {direction} | doNotTrack: true, applyOnForward: true, {direction}: [{tcp}, {udp}]"
        )
    };
    let endpoint = "HostEndpoint | name: public | node: h1, interfaceName: eth0\n";
    let closed =
        cluster(&(protected(1, "") + endpoint + &untracked("egress", "Deny", "source")), [network(1)]);
    let one_way = with(&closed, &untracked("ingress", "Allow", "destination"));
    let open = with(&one_way, &untracked("egress", "Allow", "source"));

    check(&closed, &one_way, "Incoming 514/udp: nobody -> anyone on eth0 (no replies) | lost: nobody");
    check_lines(
        lines(&open, &one_way).filter(|line| line.starts_with("Incoming")),
        "Incoming 514/tcp: anyone on eth0 -> nobody | lost: anyone on eth0
         Incoming 514/udp: anyone on eth0 -> anyone on eth0 (no replies) | lost: anyone on eth0",
    );
}

#[test]
fn silent_host_whose_rules_change_is_unknown_even_without_a_row() {
    let before = cluster(&protected(1, ""), [network(1), network(2)]);
    let after = with(&before, &rule("web", "Deny", 80, ""));
    let silent = AccessChange::new(&before, &after, &ChangeScope::default(), &|| true).groups.remove(0);

    assert_eq!((silent.rows.len(), silent.unknown), (0, [Unknown::SilentHost].into()));
    assert_eq!(Vec::from_iter(AccessChange::concerned_hosts(&before, &after, &|| true)), ["h1"]);
    assert_eq!(AccessChange::concerned_hosts(&before, &after, &|| false).len(), 2);
}

#[test]
fn hosts_without_a_result_are_unknown() {
    let before = cluster("", [network(1)]);
    let change =
        AccessChange::new(&before, &with(&before, &protected(1, "")), &ChangeScope::default(), &|| false);

    assert_eq!(change.groups[0].unknown, [Unknown::LimitReached].into());
}
