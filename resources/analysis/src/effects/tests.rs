//! The effects of writes in YAML. Those of commands are in the golden files of the planner.

use appliance_resources::ReportedAddresses;

use super::*;
use crate::evaluator::Changes;
use crate::evaluator::tests::objects;
use crate::tracer::Member;

const STORED: &str = "
    HostEndpoint | name: h1, labels: {role: db} | node: h1, interfaceName: eth0, profiles: [ssh]
    Profile | name: ssh | ingress: [{action: Allow, protocol: TCP, destination: {ports: [2222]}}]
    GlobalNetworkSet | name: guests, labels: {who: guest} | nets: [192.0.2.0/24]";

const DATABASE: &str = r#"GlobalNetworkPolicy | name: db | selector: role == 'db', ingress: [{action: Deny, source: {selector: who == 'guest'}}, {action: Allow}]"#;

/// The warnings for writing some objects, and deleting others.
fn warnings_for(stored: &str, written: &str, deleted: &[&str]) -> Vec<String> {
    let stored = objects(stored);
    let deleted = stored.iter().filter(|object| deleted.contains(&object.meta().name.as_str()));
    let mut changes: Changes = deleted.map(|object| (object.key(), None)).collect();
    changes.extend(objects(written).into_iter().map(|object| (object.key(), Some(object))));

    let member = Member { name: "h1".to_owned(), ..Member::default() };
    let policy = PreparedPolicy::new(stored, &ReportedAddresses::default(), vec![member]);
    let warnings = warnings(&policy, Change::of_manifests(changes), &|| true);
    warnings
        .into_iter()
        .map(|warning| {
            warning.message.replace(". `appliance history` lists the changes that `undo` can take back", "")
        })
        .collect()
}

#[test]
fn first_policy_of_a_tier_closes_what_a_profile_has_allowed() {
    let web = "GlobalNetworkPolicy | name: web | ingress: [{action: Allow, protocol: TCP, destination: {ports: [80]}}]";

    assert_eq!(
        warnings_for(STORED, web, &[]),
        [
            "this also closes 2222/tcp from anywhere to h1: the tier default applies now, and denies what none of its rules allows or passes on"
        ]
    );
}

#[test]
fn deleted_set_opens_what_a_rule_has_denied_with_it() {
    let warnings = warnings_for(&format!("{STORED}\n{DATABASE}"), "", &["guests"]);

    assert_eq!(
        warnings,
        [
            "this also opens most ports from 192.0.2.0/24 to h1: GlobalNetworkPolicy(db) decides differently now, because GlobalNetworkSet(guests) is deleted"
        ]
    );
}

/// The unchanged addresses are of classes that touch, so their first ranges merge into fewer networks than a group can list.
#[test]
fn warning_about_a_long_list_does_not_pass_its_beginning_off_as_the_whole() {
    let list = |name: &str, first: u32| {
        let net = |number: u32| format!("{first}.{}.{}.0/24", number / 128, number % 128 * 2);
        let nets = Vec::from_iter((0..600).map(net)).join(",");
        format!("GlobalNetworkSet | name: {name}, labels: {{who: friend}} | nets: [{nets}]")
    };
    let policy = DATABASE.replace("{selector: who == 'guest'}", "{notSelector: who == 'friend'}");
    let stored = format!("{STORED}\n{policy}\n{}", list("old", 21));

    let warnings = warnings_for(&stored, &list("new", 22), &["old"]);

    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings.iter().all(|warning| warning.contains(" and many more")), "{warnings:?}");
}

#[test]
fn new_set_with_a_label_of_a_rule_is_a_side_effect() {
    let set = "GlobalNetworkSet | name: more, labels: {who: guest} | nets: [198.51.100.0/24]";
    let warnings = warnings_for(&format!("{STORED}\n{DATABASE}"), set, &[]);

    assert_eq!(
        warnings,
        [
            "this also closes most ports from 198.51.100.0/24 to h1: GlobalNetworkPolicy(db) decides differently now, because GlobalNetworkSet(more) changes"
        ]
    );
}

#[test]
fn ports_with_different_clients_are_not_all_open_to_anywhere() {
    let stored = "
        HostEndpoint | name: h1 | node: h1, interfaceName: eth0, profiles: [p]
        Profile | name: p | ingress: [{action: Allow, protocol: TCP, destination: {ports: [80]}}, {action: Allow, protocol: TCP, source: {nets: [192.0.2.7/32]}, destination: {ports: [5432]}}]
        GlobalNetworkPolicy | name: closed | types: [Ingress]";

    assert_eq!(
        warnings_for(stored, "", &["closed"]),
        [
            "this also opens 80/tcp from anywhere to h1, and 5432/tcp from 192.0.2.7 to h1: the tier default no longer denies them at its end"
        ]
    );
}

#[test]
fn new_addresses_of_a_set_and_new_rules_of_a_policy_are_named() {
    let stored = format!("{STORED}\n{DATABASE}");
    let set = "GlobalNetworkSet | name: guests, labels: {who: guest} | nets: [198.51.100.0/24]";
    let policy = "GlobalNetworkPolicy | name: db | selector: role == 'db', ingress: [{action: Deny}]";

    assert_eq!(warnings_for(&stored, set, &[]), [""; 0]);
    assert_eq!(warnings_for(&stored, policy, &[]), [""; 0]);
}

#[test]
fn unchanged_policy_in_the_same_write_does_not_hide_the_effect_of_a_label() {
    let relabelled =
        "HostEndpoint | name: h1, labels: {role: web} | node: h1, interfaceName: eth0, profiles: [ssh]";
    let warnings = warnings_for(&format!("{STORED}\n{DATABASE}"), &format!("{relabelled}\n{DATABASE}"), &[]);

    let cause = "GlobalNetworkPolicy(db) no longer applies, because HostEndpoint(h1) changes";
    assert_eq!(
        warnings,
        [
            format!("this also opens 2222/tcp from 192.0.2.0/24 to h1: {cause}"),
            format!("this also closes most ports from anyone except 192.0.2.0/24 to h1: {cause}"),
        ]
    );
}

#[test]
fn comparison_that_is_cut_short_says_so() {
    let policy = PreparedPolicy::new(objects(STORED), &ReportedAddresses::default(), Vec::new());
    let changes = objects(DATABASE).into_iter().map(|object| (object.key(), Some(object))).collect();

    assert_eq!(warnings(&policy, Change::of_manifests(changes), &|| false), [not_checked()]);
}

const ALLOW_WEB: &str = "GlobalNetworkPolicy | name: allow-web | ingress: [{action: Allow, protocol: TCP, destination: {ports: [443]}}]";
const DENY_ATTACKERS: &str =
    "GlobalNetworkPolicy | name: deny-attackers | ingress: [{action: Deny, source: {nets: [192.0.2.0/24]}}]";

/// The warnings about the order of policies, on a host with an endpoint and on one that has none yet.
fn conflicts_for(stored: &str, written: &str) -> Vec<String> {
    let hosts = [
        "HostEndpoint | name: h1, labels: {role: db} | node: h1, interfaceName: eth0",
        "Node | name: h1, labels: {role: db} | ",
    ];
    let [with_endpoint, without] = hosts.map(|host| {
        let mut warnings = warnings_for(&format!("{host}\n{stored}"), written, &[]);
        warnings.retain(|warning| !warning.starts_with("this also"));
        warnings
    });

    assert_eq!(with_endpoint, without);
    with_endpoint
}

#[test]
fn deny_that_is_late_only_because_of_its_name_is_reported_from_both_sides() {
    let expected = [
        "GlobalNetworkPolicy(deny-attackers): spec.ingress[0] does not deny what GlobalNetworkPolicy(allow-web) spec.ingress[0] \
         allows, only because that name is sorted first; set spec.order",
    ];

    assert_eq!(conflicts_for(ALLOW_WEB, DENY_ATTACKERS), expected);
    assert_eq!(conflicts_for(DENY_ATTACKERS, ALLOW_WEB), expected);
    assert_eq!(conflicts_for("", &format!("{ALLOW_WEB}\n{DENY_ATTACKERS}")), expected);

    let with_endpoint =
        format!("HostEndpoint | name: e | node: h1, interfaceName: eth0\n{ALLOW_WEB}\n{DENY_ATTACKERS}");
    assert_eq!(warnings_for("", &with_endpoint, &[]), expected);
}

#[test]
fn intended_order_of_policies_gets_no_warning() {
    let deny_rest = "GlobalNetworkPolicy | name: deny-rest | ingress: [{action: Deny}]";
    assert_eq!(conflicts_for(ALLOW_WEB, deny_rest), [""; 0]);
    assert_eq!(conflicts_for(ALLOW_WEB, &DENY_ATTACKERS.replace("ingress", "order: 1, ingress")), [""; 0]);

    let for_databases =
        "GlobalNetworkPolicy | name: db | order: 1, selector: role == 'db', ingress: [{action: Deny}]";
    assert_eq!(conflicts_for(for_databases, ALLOW_WEB), [""; 0]);

    let unrelated = "GlobalNetworkPolicy | name: a | egress: [{action: Allow}], types: [Egress]";
    assert_eq!(conflicts_for(&format!("{ALLOW_WEB}\n{DENY_ATTACKERS}"), unrelated), [""; 0]);
}

#[test]
fn rule_that_no_packet_reaches_is_reported_from_both_sides() {
    for list in ["ingress", "egress"] {
        let first =
            format!("GlobalNetworkPolicy | name: z | order: 1, {list}: [{{action: Log}}, {{action: Allow}}]");
        let second = format!("GlobalNetworkPolicy | name: a | order: 2, {list}: [{{action: Deny}}]");
        let expected = [format!(
            "GlobalNetworkPolicy(a): spec.{list}[0] has no effect, because GlobalNetworkPolicy(z) spec.{list}[1] decides all of \
             its packets first"
        )];

        assert_eq!(conflicts_for(&first, &second), expected);
        assert_eq!(conflicts_for(&second, &first), expected);
    }
}
