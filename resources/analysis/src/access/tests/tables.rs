//! The rows of one host.

use appliance_resources::host::sites::{SITES, SITES_OF};

use super::*;

fn table(policy: &str, network: HostNetwork) -> AccessTable {
    AccessTable::new(&cluster(policy, [network.clone()]), "h1", Some(&inventory(network)), &|| true)
}

#[track_caller]
fn check(table: &AccessTable, expected: &str) {
    let line = |row: &AccessRow| {
        let causes = Vec::from_iter(row.access.shares.iter().map(|share| share.decision.cause.to_string()));
        format!("{}: {} | {}", target_text(&row.target), row.access, causes.join(" | "))
    };
    check_lines(table.rows.iter().filter(|row| !row.is_housekeeping()).map(line), expected);
}

/// Who reaches port 80 with these actions and sources.
fn clients(rules: &[(&str, &str)], network: HostNetwork) -> String {
    let mut policy = protected(1, "") + &protected(2, "role: web") + &protected(3, "role: web");
    for (number, (action, source)) in rules.iter().enumerate() {
        policy += &rule(&format!("p{number}"), action, 80, source);
    }

    let rows = table(&policy, network).rows;
    rows.iter().find(|row| row.target.ports.contains(TCP, 80)).unwrap().access.to_string()
}

#[test]
fn rule_for_one_client_does_not_narrow_what_is_open_to_all() {
    let from_one = "nets: [10.1.0.7/32]";
    let policy =
        protected(1, "") + &rule("api", "Allow", 6443, from_one) + &rule("db", "Allow", 5432, from_one);

    check(
        &table(&policy, network(1)),
        "Incoming 22/tcp (sshd): anyone | SSH stays open
         Incoming 5432/tcp (postgres): 10.1.0.7 | policy db, rule 1 | no rule allows it
         Incoming 6000-6001/tcp (X): nobody | no rule allows it
         Incoming 6443/tcp: anyone | the cluster needs this port
         Incoming ping: anyone | default
         Incoming all other ports: nobody | no rule allows it
         Outgoing all other ports: anyone | default",
    );
}

#[test]
fn clients_have_the_words_of_the_rules() {
    let allow = |source| ("Allow", source);
    let deny = |source| ("Deny", source);
    let web = "selector: role == 'web'";

    for (rules, expected) in [
        (vec![allow(web)], "role=web (2 hosts)"),
        (vec![deny("selector: appliance/host == 'h2'"), allow("")], "anyone except h2"),
        (vec![deny("nets: [10.0.0.5/32]"), allow("nets: [10.0.0.0/8]")], "10.0.0.0/8 except 10.0.0.5"),
        (vec![allow("nets: [10.1.0.0/24]"), allow("nets: [10.0.0.0/8]")], "10.0.0.0/8"),
        (vec![allow("nets: [0.0.0.0/0]")], "any IPv4 address"),
        (vec![allow("interfaces: [eth0]")], "anyone on eth0"),
        (vec![allow("interfaces: [wg0]"), allow(web)], "role=web (2 hosts); anyone on wg0"),
        (vec![allow("interfaces: [lan0], nets: [10.1.0.0/24]")], "10.1.0.0/24"),
        (vec![allow("interfaces: [eth0], nets: [10.1.0.0/24]")], "nobody"),
        (vec![allow("nets: [203.0.113.1/32]")], "nobody"),
        (vec![allow("nets: ['fe80::/10']")], "fe80::/10"),
        (vec![allow("ports: [20]")], "anyone from port 20"),
        (vec![allow("domains: [home.example.org]")], "home.example.org"),
    ] {
        assert_eq!(clients(&rules, network(1)), expected, "{rules:?}");
    }
}

#[test]
fn host_without_ipv6_names_it_only_for_a_rule() {
    let mut network = network(1);
    network.routing.routes.pop();
    network.interfaces.get_mut("eth0").unwrap().addresses.pop();

    assert_eq!(clients(&[("Allow", "nets: [0.0.0.0/0]")], network.clone()), "anyone");
    assert_eq!(clients(&[("Allow", "nets: ['fd00::/64']")], network), "fd00::/64");
}

#[test]
fn link_local_neighbours_count_if_ipv6_is_not_filtered() {
    let mut network = network(1);
    network.routing.routes.pop();
    network.interfaces.get_mut("eth0").unwrap().addresses[1] = "fe80::1/64".parse().unwrap();
    let table =
        table(&(protected(1, "") + "FelixConfiguration | name: default | ipv6Support: false"), network);

    assert_eq!(
        table.rows.iter().find(|row| row.target.ports.contains(TCP, 80)).unwrap().access.to_string(),
        "any IPv6 address"
    );
}

#[test]
fn site_has_the_name_that_a_command_takes() {
    let set = format!(
        "GlobalNetworkSet | name: s, labels: {{{SITES}: s}}, annotations: {{{SITES_OF}: appliance/host == 'h2'}} \
         | nets: [192.0.2.9/32]"
    );
    let policy = protected(1, "") + &rule("ftp", "Allow", 21, &format!("selector: {SITES} == 's'")) + &set;

    assert_eq!(table(&policy, network(1)).rows[0].access.to_string(), "site-of:h2");
}

#[test]
fn containers_are_reached_at_their_published_ports() {
    let mut table =
        table(&(protected(1, "") + &rule("web", "Allow", 8080, "nets: [10.1.0.0/24]")), docker_network());
    table.rows.retain(|row| row.target.way != Way::Outgoing && row.target.ports.contains(TCP, 8080));

    check(&table, "Incoming 8080/tcp: 10.1.0.0/24 (to 172.17.0.2:80) | policy web, rule 1 | no rule allows it | no rule allows it
         Forwarded all ports out on docker0: anyone on docker0 | forwarding is open | containers are reachable only at published ports
         Forwarded all ports out on eth0, lan0: anyone | forwarding is open");
}

#[test]
fn host_that_does_not_filter_is_open_and_says_why() {
    let closed = cluster(&protected(1, ""), [network(1)]);
    for (table, cause) in [
        (table("", network(1)), Cause::Unprotected),
        (table(&protected(1, "appliance/observe: 'true'"), network(1)), Cause::Observed),
        (AccessTable::without_enforcement(&closed, "h1", None, &|| true), Cause::NotEnforced),
    ] {
        assert!(!table.rows.is_empty());
        for row in table.rows {
            assert!(
                row.access.admitted.is_anyone() && row.access.shares[0].decision.cause == cause,
                "{row:?}"
            );
        }
    }
}

#[test]
fn host_without_a_description_has_rows_and_says_what_is_unknown() {
    let policy = cluster(&protected(1, ""), [HostNetwork::default()]);
    let table = AccessTable::new(&policy, "h1", None, &|| true);

    assert_eq!(table.unknown, [Unknown::SilentHost, Unknown::Network].into());
    assert_eq!(table.rows[0].target.to_string(), "22/tcp");
    assert!(AccessTable::new(&policy, "h1", None, &|| false).unknown.contains(&Unknown::LimitReached));
}

#[test]
fn omitted_listeners_are_unknown() {
    let listeners = (1..=300).map(|port| Listener::new(TCP, [0, 0, 0, 0].into(), port));
    let sent = serde_json::to_value(Inventory::new(network(1), listeners.collect(), Groups::new())).unwrap();
    let inventory = serde_json::from_value::<Inventory>(sent).unwrap().bounded();

    assert_eq!(
        AccessTable::new(&cluster("", [network(1)]), "h1", Some(&inventory), &|| true).unknown,
        [Unknown::Programs].into()
    );
}

#[test]
fn values_of_a_newer_version_can_be_read() {
    let table = table(&protected(1, ""), docker_network());
    let mut sent = serde_json::to_value(&table).unwrap();
    assert_eq!(serde_json::from_value::<AccessTable>(sent.clone()).unwrap(), table);

    sent["unknown"] = json!(["newer"]);
    sent["rows"][0]["target"]["ports"] = json!({"type": "newer", "field": 1});
    sent["rows"][0]["access"]["shares"][0]["decision"] =
        json!({"outcome": "newer", "cause": {"type": "newer"}});
    assert_eq!(serde_json::from_value::<AccessTable>(sent).unwrap().unknown, [Unknown::Other].into());
}
