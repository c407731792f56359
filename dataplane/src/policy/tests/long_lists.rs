//! Long lists of policies: a change costs what it changes, and endpoints share them.

use appliance_resources::packet::always_open::AlwaysOpen;

use super::*;
use crate::nft::interim::interim_ruleset;
use crate::nft::plan::{LoadMode, plan};
use crate::nft::{Actual, Element, Expr, Family, Op, Operation, Rule, Ruleset, Verdict};
use crate::rule_renderer::refresh;

const POLICIES: usize = 2_000;

fn policy(number: usize, selector: &str, rule: &str) -> Update {
    set(&format!(
        "kind: GlobalNetworkPolicy\nmetadata: {{name: p{number}}}\nspec: {{order: {number}, selector: {selector}, ingress: [{rule}]}}"
    ))
}

fn to_port(port: usize) -> String {
    format!("{{action: Allow, protocol: TCP, destination: {{ports: [{port}]}}}}")
}

fn calculator(endpoints: usize, rule: impl Fn(usize) -> String) -> Calculator {
    let endpoints = (0..endpoints).map(|number| set(&ENDPOINT.replace("eth0", &format!("eth{number}"))));
    in_sync(endpoints.chain((0..POLICIES).map(|number| policy(number, "has(ep)", &rule(number)))).collect())
}

fn rules(ruleset: &Ruleset) -> impl Iterator<Item = &Rule> {
    ruleset.chains.values().flat_map(|chain| chain.rules.iter())
}

/// The rules that a change has rendered, and those that it writes.
fn cost(before: &Ruleset, after: &Ruleset) -> [usize; 2] {
    let known: std::collections::BTreeSet<_> = rules(before).map(|rule| rule.exprs.as_ptr()).collect();
    let operations = plan(&Actual::committed(before), after, LoadMode::Direct).concat();
    [
        rules(after).filter(|rule| !known.contains(&rule.exprs.as_ptr())).count(),
        operations.iter().filter(|operation| matches!(operation, Operation::AddRule { .. })).count(),
    ]
}

#[test]
fn change_renders_one_section_and_writes_few_rules() {
    let (mut calculator, mut cache, options) =
        (calculator(1, |number| to_port(1 + number)), Cache::default(), RenderOptions::default());
    let mut before = render_again(&calculator.flush().unwrap(), &options, &mut cache);
    for update in [
        policy(700, "has(ep)", &to_port(9_000)),
        deleted(Kind::GlobalNetworkPolicy, "p1500"),
        policy(POLICIES, "all()", &to_port(9_001)),
    ] {
        calculator.on_update(update);
        let desired = calculator.flush().unwrap();
        let after = render_again(&desired, &options, &mut cache);
        assert_eq!(after, render(&desired, &options));
        let [rendered, written] = cost(&before, &after);
        assert!(
            rendered < POLICIES / 2 && (1..POLICIES / 10).contains(&written),
            "{rendered} rules rendered, {written} written"
        );
        before = after;
    }
}

#[test]
fn change_in_a_long_list_keeps_the_chains_of_the_endpoints() {
    let (mut calculator, mut cache) = (calculator(3, |number| to_port(1 + number)), Cache::default());
    let options = RenderOptions { samples: true, ..RenderOptions::default() };
    let before = render_again(&calculator.flush().unwrap(), &options, &mut cache);
    let mut new_chains = |update| {
        calculator.on_update(update);
        let desired = calculator.flush().unwrap();
        let mut after = render_again(&desired, &options, &mut cache);
        assert_eq!(after, render(&desired, &options));
        after.chains.retain(|name, chain| {
            name.starts_with("hep/") && !Arc::ptr_eq(&chain.rules, &before.chains[name].rules)
        });
        after.chains.len()
    };
    assert_eq!(new_chains(policy(700, "has(ep)", &to_port(9_000))), 0);
    assert_eq!(
        new_chains(policy(700, "has(ep)", "{action: Pass}")),
        3,
        "the end of the tier needs a condition"
    );
}

#[test]
fn policy_of_other_hosts_needs_no_calculation() {
    let mut calculator = calculator(1, |number| to_port(1 + number));
    calculator.flush();
    for update in [
        set("kind: FelixConfiguration\nmetadata: {name: node.h2}\nspec: {ipv6Support: false}"),
        policy(POLICIES, "has(other)", &to_port(1)),
        deleted(Kind::GlobalNetworkPolicy, &format!("p{POLICIES}")),
    ] {
        calculator.on_update(update);
        assert_eq!(calculator.changed, Changed::Nothing);
    }
    calculator.on_update(policy(0, "has(other)", &to_port(1)));
    assert_eq!(
        calculator.flush().unwrap().structure.policies.len(),
        POLICIES - 1,
        "it no longer applies here"
    );
}

#[test]
fn endpoints_share_the_rules_with_and_without_keys() {
    let rule = |number| {
        if number % 100 < 50 { to_port(1 + number) } else { "{action: Allow, notProtocol: UDP}".to_owned() }
    };
    let ruleset = render(&calculator(3, rule).flush().unwrap(), &RenderOptions::default());
    assert_eq!(rules(&ruleset).filter(|rule| rule.label().starts_with("ingress 0 gnp/")).count(), POLICIES);
    assert!(!ruleset.chains.contains_key("gnp/p0/ingress") && ruleset.chains.contains_key("gnp/p50/ingress"));
}

#[test]
fn policies_that_are_spread_over_many_endpoints_need_no_chain_each() {
    let endpoint = |number| {
        set(&ENDPOINT.replace("eth0", &format!("eth{number}")).replace("ep: h1", &format!("ep: e{number}")))
    };
    let policies = (0..POLICIES).map(|at| policy(at, &format!("ep == 'e{}'", at % 20), &to_port(1 + at)));
    let desired = in_sync((0..20).map(endpoint).chain(policies).collect()).flush().unwrap();
    let chains = render(&desired, &RenderOptions::default()).chains.len();
    assert!(chains < POLICIES / 5, "{chains} chains");
}

#[test]
fn interim_ruleset_keeps_the_failsafe_ports_before_a_long_list() {
    let desired = calculator(1, |_| "{action: Allow, notProtocol: UDP}".to_owned()).flush().unwrap();
    let interim = interim_ruleset(&render(&desired, &RenderOptions::default()));
    let labels: Vec<&str> = interim.chains["hep/h1-eth0/input"].rules.iter().map(Rule::label).collect();
    assert!(labels.contains(&"hep/h1-eth0 ingress: failsafes"), "{labels:?}");
    assert_eq!(labels.last(), Some(&"policy is being restored"));
}

#[test]
fn interim_ruleset_keeps_known_connections_and_failsafe_ports_of_many_endpoints() {
    let mut calculator = calculator(300, |number| to_port(1 + number));
    let limited = to_port(22).replace("TCP,", "TCP, metadata: {annotations: {appliance/limit: 6/30s}},");
    calculator.on_update(policy(0, "all()", &limited));
    let mut desired = calculator.flush().unwrap();
    Arc::make_mut(&mut desired.structure).cluster_access =
        Some(["10.0.0.0/8", "192.0.2.0/24"].map(|net| net.parse().unwrap()).into());
    let members = (1..10_000).map(|port| ([10, 0, 0, 1], port).into()).collect();
    let always_open = AlwaysOpen::for_node([2380].into(), members);
    let mut wanted = render(&desired, &RenderOptions { always_open, ..RenderOptions::default() });
    let interim = interim_ruleset(&wanted);
    // With a limit, each endpoint has a chain of its own in place of this one.
    wanted.chains.remove("failsafe_in").unwrap();
    for chain in ["hep/h1-eth99/input/failsafes", "failsafe_out", "cluster_access"] {
        assert!(!is_cut(&interim, chain), "{chain}");
    }
    assert!(is_cut(&interim, "hep/h1-eth99/input"));
    for end in
        [": known connections", ": failsafes", "failsafe ports", "members of the cluster", "other networks"]
    {
        let count = |ruleset| rules(ruleset).filter(|rule| rule.label().ends_with(end)).count();
        assert!(count(&wanted) > 0 && count(&interim) == count(&wanted), "{end}: {}", count(&interim));
    }
}

fn is_cut(ruleset: &Ruleset, chain: &str) -> bool {
    ruleset.chains[chain].rules.iter().any(|rule| match rule.exprs.last() {
        Some(Expr::Verdict(Verdict::Jump(next) | Verdict::Goto(next))) => is_cut(ruleset, next),
        _ => rule.label() == "policy is being restored",
    })
}

#[test]
fn large_report_has_only_the_number_of_further_policies() {
    let endpoints = calculator(13, |number| to_port(1 + number)).flush().unwrap().report.endpoints();
    let counts: Vec<_> = endpoints
        .iter()
        .map(|endpoint| (endpoint.ingress_policies.len(), endpoint.unlisted_policies))
        .collect();
    assert_eq!(counts[11..], [(POLICIES, None), (0, Some(POLICIES as u64))]);
}

fn from_team(number: usize) -> String {
    format!(
        "{{action: Allow, protocol: TCP, source: {{selector: team == 't{}'}}, destination: {{ports: [443]}}}}",
        number % 500
    )
}

fn team(number: usize, nets: &str) -> Update {
    set(&format!(
        "kind: GlobalNetworkSet\nmetadata: {{name: t{number}, labels: {{team: t{number}}}}}\nspec: {{nets: [{nets}]}}"
    ))
}

/// The rules that a TCP packet from 192.0.2.1 meets at most. Other matches than those of keys count as true.
fn rules_met(ruleset: &Ruleset, chain: &str, port: u16) -> usize {
    let source: std::net::IpAddr = [192, 0, 2, 1].into();
    let may_match = |expr: &Expr| match expr {
        Expr::NfProto(family) => *family == Family::V4,
        Expr::L4Proto { op: Op::Eq, protocol } => *protocol == 6,
        Expr::Port { op: Op::Eq, ports, .. } => {
            ports.iter().any(|range| (range.min..=range.max).contains(&port))
        }
        Expr::ProtocolPortSet { set, .. } => {
            ruleset.sets[set].elements.contains(&Element::ProtocolPort { protocol: 6, port })
        }
        Expr::AddressSet { set, .. } => {
            ruleset.sets[set].elements.iter().filter_map(Element::net).any(|net| net.contains(&source))
        }
        _ => true,
    };
    let below = |rule: &Rule| match rule.exprs.last() {
        Some(Expr::Verdict(Verdict::Jump(next) | Verdict::Goto(next)))
            if rule.exprs.iter().all(may_match) =>
        {
            rules_met(ruleset, next, port)
        }
        _ => 0,
    };
    ruleset.chains[chain].rules.iter().map(|rule| 1 + below(rule)).sum()
}

#[test]
fn packet_meets_few_rules_of_each_shape() {
    let passing = |number| to_port(1_000 + number).replace("Allow", "Pass");
    let wide = |number| to_port(0).replace("[0]", &format!("['{}:{}']", 1_000 + number, 2_000 + number));
    let staged =
        set("kind: StagedGlobalNetworkPolicy\nmetadata: {name: s}\nspec: {ingress: [{action: Deny}]}");
    let long_policy = policy(0, "all()", &(0..POLICIES).map(passing).collect::<Vec<_>>().join(", "));
    for (name, mut calculator, update) in [
        ("selectors", calculator(1, from_team), Some(team(7, "10.0.0.0/24"))),
        ("wide ranges", calculator(1, wide), None),
        ("protocols", calculator(1, |_| "{action: Allow, protocol: UDP}".to_owned()), None),
        ("staged", calculator(1, passing), Some(staged)),
        ("Pass rules of one policy", in_sync(vec![set(ENDPOINT)]), Some(long_policy)),
    ] {
        update.into_iter().for_each(|update| calculator.on_update(update));
        let ruleset = render(&calculator.flush().unwrap(), &RenderOptions::default());
        let (met, chains) = (rules_met(&ruleset, "hep/h1-eth0/input", 443), ruleset.chains.len());
        assert!(met < 100 && chains < POLICIES / 10, "{name}: {met} rules, {chains} chains");
    }
}

#[test]
fn large_selector_lets_only_the_packets_for_its_port_into_parts() {
    let mut calculator = calculator(1, from_team);
    let nets: Vec<String> = (0..9_000).map(|at| format!("10.{}.{}.0/25", at / 256, at % 256)).collect();
    calculator.on_update(team(7, &nets.join(",")));
    let ruleset = render(&calculator.flush().unwrap(), &RenderOptions::default());
    let [own, other] = [443, 80].map(|port| rules_met(&ruleset, "hep/h1-eth0/input", port));
    assert!(own > other + 100 && other < 100, "{own} and {other} rules");
    assert!(ruleset.unions.keys().all(|name| ruleset.sets[name].elements.len() <= 1));
}

#[test]
fn keys_of_a_selector_gain_members_first_and_lose_them_last() {
    let (mut calculator, mut cache, options) =
        (calculator(1, from_team), Cache::default(), RenderOptions::default());
    calculator.on_update(team(7, "10.0.0.0/24"));
    let mut ruleset = render_again(&calculator.flush().unwrap(), &options, &mut cache);
    let mut steps = |nets| {
        let before = Actual::committed(&ruleset);
        calculator.on_update(team(7, nets));
        let desired = calculator.flush().unwrap();
        refresh(&mut ruleset, &desired, "", &mut cache);
        assert_eq!(ruleset, render(&desired, &options));
        let word = |operation: &Operation| match operation {
            Operation::ChangeSet { name, delta, .. } => {
                format!("{}{}", if delta.added.is_empty() { '-' } else { '+' }, &name[..3])
            }
            Operation::AddSet { name, .. } => format!("copy {}", &name[..3]),
            _ => "rules".to_owned(),
        };
        let words = |step: &Vec<Operation>| {
            Vec::from_iter(step.iter().map(word).collect::<std::collections::BTreeSet<_>>()).join(", ")
        };
        plan(&before, &ruleset, LoadMode::Direct).iter().map(words).collect::<Vec<_>>()
    };
    assert_eq!(steps("10.0.1.0/24"), ["+key", "+s4n", "-s4n", "-key"]);
    assert_eq!(
        steps("10.0.0.0/16"),
        ["copy key, copy s4n", "rules", "+key, +s4n", "rules"],
        "overlapping networks"
    );
}

#[test]
fn new_endpoint_with_a_policy_of_its_own_shares_the_other_sections() {
    let mut calculator = calculator(1, |number| to_port(1 + number));
    let before = render(&calculator.flush().unwrap(), &RenderOptions::default());
    calculator.on_update(set("kind: HostEndpoint\nmetadata: {name: a, labels: {ep: h1, own: x}}\nspec: {node: h1, interfaceName: eth1}"));
    calculator.on_update(policy(POLICIES, "has(own)", &to_port(9_000)));
    let after = render(&calculator.flush().unwrap(), &RenderOptions::default());
    let operations = plan(&Actual::committed(&before), &after, LoadMode::Direct).concat().len();
    assert!(operations < POLICIES / 2, "{operations} operations");
}

#[test]
fn new_endpoint_with_other_policies_and_a_selected_address_keeps_most_parts() {
    let from_web = |number| to_port(1_000 + number).replace("TCP,", "TCP, source: {selector: has(web)},");
    let mut calculator =
        calculator(1, |number| if number < 100 { from_team(number) } else { from_web(number) });
    let before = render(&calculator.flush().unwrap(), &RenderOptions::default());
    assert!(!before.unions.is_empty());
    let mut operations = |updates: Vec<Update>, before: &Ruleset| {
        updates.into_iter().for_each(|update| calculator.on_update(update));
        let after = render(&calculator.flush().unwrap(), &RenderOptions::default());
        (plan(&Actual::committed(before), &after, LoadMode::Direct).concat().len(), after)
    };
    let endpoint = set(
        "kind: HostEndpoint\nmetadata: {name: a, labels: {web: x}}\nspec: {node: h1, interfaceName: eth1, expectedIPs: [10.0.0.1]}",
    );
    let (for_endpoint, before) = operations(vec![endpoint], &before);
    let (for_list, _) = operations(
        (1..50).map(|port| policy(POLICIES + port, "has(web)", &to_port(port))).collect(),
        &before,
    );
    assert!(for_endpoint < 100 && for_list < POLICIES / 2, "{for_endpoint} and {for_list} operations");
}

#[test]
fn endpoints_share_long_staged_lists_and_the_interim_ruleset_has_none() {
    let mut calculator = calculator(3, |number| to_port(1 + number).replace("Allow", "Pass"));
    calculator.on_update(set("kind: StagedGlobalNetworkPolicy\nmetadata: {name: s}\nspec: {tier: later, ingress: [{action: Deny}]}"));
    let ruleset = render(&calculator.flush().unwrap(), &RenderOptions::default());
    assert_eq!(rules(&ruleset).filter(|rule| rule.label().starts_with("staged gnp/")).count(), POLICIES);
    let mut interim = interim_ruleset(&ruleset);
    interim.chains.retain(|name, _| name.contains("staged"));
    assert_eq!((interim.chains.len(), rules(&interim).count()), (2, 0), "one empty chain for each tier");
}

/// 20 endpoints, each in a group of its own.
fn with_groups(mut updates: Vec<Update>) -> Calculator {
    updates.extend((0..20).map(|at| {
        set(&ENDPOINT.replace("eth0", &format!("eth{at}")).replace("ep: h1", &format!("group: g{at}")))
    }));
    in_sync(updates)
}

#[test]
fn policy_of_many_different_lists_is_rendered_and_written_once() {
    let of_group = |at| policy(at, &format!("group == 'g{}'", at % 20), &to_port(1 + at));
    let of_all = |at| policy(at, "has(group)", &to_port(1 + at));
    let of_one = |at| policy(POLICIES + 1 + at, &format!("group == 'g{at}'"), &to_port(1 + at));
    for (name, mut updates) in [
        ("groups", Vec::from_iter((0..POLICIES).map(of_group))),
        ("a policy of its own", (0..POLICIES).map(of_all).chain((0..20).map(of_one)).collect()),
    ] {
        updates.push(policy(POLICIES, "all()", &to_port(9_000)));
        let (mut calculator, mut cache, options) =
            (with_groups(updates), Cache::default(), RenderOptions::default());
        let before = render_again(&calculator.flush().unwrap(), &options, &mut cache);
        assert!(rules(&before).count() < POLICIES * 3 / 2, "{name}: {} rules", rules(&before).count());
        calculator.on_update(policy(POLICIES, "all()", &to_port(9_001)));
        let desired = calculator.flush().unwrap();
        let after = render_again(&desired, &options, &mut cache);
        assert_eq!(after, render(&desired, &options));
        let [rendered, written] = cost(&before, &after);
        assert!(
            rendered < POLICIES / 2 && (1..100).contains(&written),
            "{name}: {rendered} rendered, {written} written"
        );
    }
}

fn ordered(name: &str, order: f64, selector: &str) -> Update {
    set(&format!(
        "kind: GlobalNetworkPolicy\nmetadata: {{name: {name}}}\nspec: {{order: {order}, selector: {selector}, ingress: [{}]}}",
        to_port(9_000)
    ))
}

#[test]
fn new_first_policy_of_all_lists_renames_no_part() {
    let of_group = |at| policy(at, &format!("group == 'g{}'", at % 20), &to_port(1 + at));
    let mut calculator = with_groups((0..POLICIES).map(of_group).collect());
    let mut before = render(&calculator.flush().unwrap(), &RenderOptions::default());
    for update in [ordered("first", -1.0, "all()"), deleted(Kind::GlobalNetworkPolicy, "first")] {
        calculator.on_update(update);
        let after = render(&calculator.flush().unwrap(), &RenderOptions::default());
        let parts = |ruleset: &Ruleset| {
            Vec::from_iter(ruleset.chains.clone().into_iter().filter(|(name, _)| name.contains("/part-")))
        };
        assert!(parts(&before).len() >= 20 && parts(&before) == parts(&after));
        before = after;
    }
}

#[test]
fn lists_with_a_policy_of_their_own_in_between_share_the_other_parts() {
    let of_all = |at| policy(at, "has(group)", &to_port(1 + at));
    let of_one = |at| ordered(&format!("own{at}"), 100.0 * f64::from(at), &format!("group == 'g{at}'"));
    let mut calculator = with_groups((0..POLICIES).map(of_all).chain((0..20).map(of_one)).collect());
    let (mut cache, options) = (Cache::default(), RenderOptions::default());
    let mut before = render_again(&calculator.flush().unwrap(), &options, &mut cache);
    assert!(rules(&before).count() < 4 * POLICIES, "{} rules", rules(&before).count());
    for update in [policy(700, "has(group)", &to_port(9_001)), deleted(Kind::GlobalNetworkPolicy, "p1500")] {
        calculator.on_update(update);
        let desired = calculator.flush().unwrap();
        let after = render_again(&desired, &options, &mut cache);
        assert_eq!(after, render(&desired, &options));
        let [_, written] = cost(&before, &after);
        assert!((1..POLICIES / 5).contains(&written), "{written} rules written");
        before = after;
    }
}

#[test]
fn only_the_lists_in_the_kernel_count_and_each_counts_once() {
    let mut calculator = calculator(1, |number| to_port(1 + number));
    calculator.on_update(set("kind: HostEndpoint\nmetadata: {name: a, labels: {ep: a, own: x}}\nspec: {node: h1, expectedIPs: [192.0.2.9]}"));
    calculator.on_update(set("kind: GlobalNetworkPolicy\nmetadata: {name: u}\nspec: {selector: has(ep), doNotTrack: true, applyOnForward: true}"));
    calculator.on_update(policy(POLICIES, "has(own)", &to_port(1)));
    assert_eq!(Vec::from_iter(calculator.flush().unwrap().structure.lists_by_selector.values()), [&1]);
}
