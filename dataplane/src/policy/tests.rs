//! Tests of the whole calculation.

mod large_sets;
mod long_lists;
mod nat_names;

use std::collections::BTreeMap;

use appliance_host::interfaces::{Interface, Interfaces};
use appliance_resources::{AnyResource, Kind, ResourceKey, Unknown, manifest};
use proptest::prelude::*;

use super::*;
use crate::nft::Element;
use crate::rule_renderer::{Cache, PartSizes, RenderOptions, render, render_again};

/// Parses one resource and sets its defaults.
fn resource(text: &str) -> AnyResource {
    let text = format!("apiVersion: projectcalico.org/v3\n{text}");
    let document = manifest::read(&text, "test").expect("a readable manifest").remove(0);
    let mut resource = document.resource;
    resource.set_defaults();
    resource
}

fn set(text: &str) -> Update {
    Update::Set(Box::new(resource(text)))
}

fn deleted(kind: Kind, name: &str) -> Update {
    Update::Deleted(ResourceKey::global(kind, name))
}

fn links(addresses: &[(&str, &str)]) -> Interfaces {
    let interface = |address: &str| Interface {
        up: true,
        addresses: address.split(' ').map(|address| address.parse().expect("an address")).collect(),
        ..Interface::default()
    };
    addresses.iter().map(|(name, address)| ((*name).to_owned(), interface(address))).collect()
}

fn in_sync(updates: Vec<Update>) -> Calculator {
    let mut calculator = Calculator::new("h1");
    updates.into_iter().for_each(|update| calculator.on_update(update));
    calculator.on_interfaces(&links(&[("eth0", "172.17.0.2"), ("lo", "127.0.0.1")]));
    calculator.on_in_sync();
    calculator
}

const ENDPOINT: &str =
    "kind: HostEndpoint\nmetadata: {name: h1-eth0, labels: {ep: h1}}\nspec: {node: h1, interfaceName: eth0}";
const FROM_CLIENTS: &str = "kind: GlobalNetworkPolicy\nmetadata: {name: clients}\nspec: {selector: has(ep), \
     ingress: [{action: Allow, source: {selector: role == 'client'}}]}";

fn client(name: &str, address: &str) -> Update {
    set(&format!(
        "kind: HostEndpoint\nmetadata: {{name: {name}, labels: {{role: client}}}}\n\
         spec: {{node: h2, expectedIPs: [{address}]}}"
    ))
}

#[test]
fn no_result_before_the_store_and_the_interfaces_are_known() {
    let mut calculator = Calculator::new("h1");
    calculator.on_update(set(ENDPOINT));
    assert_eq!(calculator.flush(), None, "not in sync");
    calculator.on_in_sync();
    assert_eq!(calculator.flush(), None, "no interfaces seen");
    calculator.on_interfaces(&Interfaces::new());
    assert!(calculator.flush().is_some());
    assert_eq!(calculator.flush(), None, "nothing changed");
}

#[test]
fn new_member_does_not_change_the_structure() {
    let mut calculator = in_sync(vec![set(ENDPOINT), set(FROM_CLIENTS), client("h2", "192.0.2.1")]);
    let before = calculator.flush().expect("a result");
    calculator.on_update(client("h3", "192.0.2.2"));
    let after = calculator.flush().expect("a result");
    assert!(Arc::ptr_eq(&before.structure, &after.structure));
    assert!(Arc::ptr_eq(&before.report, &after.report));
    let (id, set) = after.sets.iter().next().expect("one set");
    let delta = set.v4.elements.delta_from(&before.sets[id].v4.elements);
    assert_eq!(delta.added, [Element::address("192.0.2.2".parse().expect("an address"))]);
    assert_eq!(delta.removed, []);
    calculator.on_update(client("h4", "192.0.2.2"));
    assert_eq!(calculator.flush(), None, "the address was there already");
    calculator.on_update(deleted(Kind::HostEndpoint, "h3"));
    assert_eq!(calculator.flush(), None, "h4 still has the address");
}

/// What a host reports, as JSON.
fn report(node: &str, interfaces: &str) -> Update {
    Update::Addresses {
        node: node.to_owned(),
        interfaces: serde_json::from_str(interfaces).expect("interfaces"),
    }
}

#[test]
fn endpoint_without_addresses_has_those_that_its_host_reports() {
    let silent = |node: &str, interface: &str| {
        set(&format!(
            "kind: HostEndpoint\nmetadata: {{name: other, labels: {{role: client}}}}\n\
             spec: {{node: {node}, interfaceName: '{interface}'}}"
        ))
    };
    let mut calculator = in_sync(vec![set(ENDPOINT), set(FROM_CLIENTS), silent("h2", "eth0")]);
    let first = calculator.flush().expect("a result");
    let mut check = |update: Update, expected: &[&str]| {
        calculator.on_update(update);
        let result = calculator.flush().expect("a result");
        assert!(Arc::ptr_eq(&first.structure, &result.structure), "only the members change");
        let set = result.sets.values().next().expect("one set");
        let members: Vec<String> =
            set.v4.elements.iter().chain(set.v6.elements.iter()).map(Element::to_string).collect();
        assert_eq!(members, expected);
    };
    let both = r#"{"eth0": ["192.0.2.1", "fd00::1"], "eth1": ["192.0.2.2"]}"#;
    check(report("h2", both), &["192.0.2.1", "fd00::1"]);
    check(silent("h2", "*"), &["192.0.2.1", "192.0.2.2", "fd00::1"]);
    check(report("h2", r#"{"eth0": ["192.0.2.3"]}"#), &["192.0.2.3"]);
    check(client("other", "192.0.2.9"), &["192.0.2.9"]);
    check(silent("h2", "eth0"), &["192.0.2.3"]);
    check(report("h2", "{}"), &[]);
    check(report("h2", both), &["192.0.2.1", "fd00::1"]);
    check(deleted(Kind::HostEndpoint, "other"), &[]);

    calculator.on_update(report("h3", r#"{"eth0": ["192.0.2.7"]}"#));
    assert_eq!(calculator.flush(), None, "no endpoint of this host");
    calculator.on_update(silent("h3", "eth0"));
    calculator.flush().expect("the report was kept for the endpoint");
}

#[test]
fn set_with_its_first_prefix_becomes_another_kernel_set() {
    let mut calculator = in_sync(vec![set(ENDPOINT), set(FROM_CLIENTS), client("h2", "192.0.2.1")]);
    let before = calculator.flush().expect("a result");
    calculator.on_update(set(
        "kind: GlobalNetworkSet\nmetadata: {name: n, labels: {role: client}}\nspec: {nets: [192.0.2.0/24]}",
    ));
    let wider = calculator.flush().expect("a result");
    assert_ne!(before.structure, wider.structure);
    calculator.on_update(deleted(Kind::GlobalNetworkSet, "n"));
    assert_eq!(calculator.flush().expect("a result").structure, before.structure);
}

#[test]
fn invalid_object_closes_the_endpoints_that_depend_on_it() {
    let policy = "kind: GlobalNetworkPolicy\nmetadata: {name: t.p}\n\
                  spec: {tier: t, ingress: [{action: Deny, source: {selector: has(blocked)}}, {action: Allow}]}";
    let denies = |invalid: &str| {
        let mut calculator =
            in_sync(vec![set(ENDPOINT), set("kind: Tier\nmetadata: {name: t}"), set(policy), set(invalid)]);
        let result = calculator.flush().expect("a result");
        assert!(result.notices.iter().any(|notice| notice.contains("Validation failed")), "{invalid}");
        result.structure.endpoints.values().any(|endpoint| !endpoint.denied.is_empty())
    };
    assert!(denies(
        "kind: GlobalNetworkSet\nmetadata: {name: s, labels: {blocked: y}}\nspec: {nets: [10.0.0.0/33]}"
    ));
    assert!(denies("kind: GlobalNetworkPolicy\nmetadata: {name: q}\nspec: {selector: 'a =='}"));
    assert!(denies("kind: Tier\nmetadata: {name: t, labels: {'a b': c}}"));
    assert!(!denies("kind: NetworkPolicy\nmetadata: {name: q, namespace: n}\nspec: {selector: 'a =='}"));
    assert!(!denies("kind: GlobalNetworkSet\nmetadata: {name: unused}\nspec: {nets: [10.0.0.0/33]}"));
    assert!(!denies("kind: HostEndpoint\nmetadata: {name: other, labels: {blocked: y}}\nspec: {node: h2}"));
}

#[test]
fn vrf_is_filtered_on_the_way_in_and_its_port_on_the_way_out() {
    let mut interfaces = links(&[("eth0", "172.17.0.2")]);
    interfaces.entry("eth0".to_owned()).or_default().port_of = Some("red".to_owned());
    interfaces.entry("red".to_owned()).or_default().is_vrf = true;
    let mut calculator = in_sync(vec![set(ENDPOINT)]);
    calculator.on_interfaces(&interfaces);
    let ruleset = render(&calculator.flush().expect("a result"), &RenderOptions::default());
    let script = crate::nft::script::ruleset(&ruleset);
    for element in
        [r#""red" : goto hep/h1-eth0/input"#, r#""red" : accept"#, r#""eth0" : goto hep/h1-eth0/output"#]
    {
        assert!(script.contains(element), "{element}: {script}");
    }
}

#[test]
fn invalid_set_of_a_staged_policy_closes_nothing() {
    let staged = "kind: StagedGlobalNetworkPolicy\nmetadata: {name: p}\n\
                  spec: {ingress: [{action: Deny, source: {selector: has(blocked)}}]}";
    let invalid =
        "kind: GlobalNetworkSet\nmetadata: {name: s, labels: {blocked: y}}\nspec: {nets: [10.0.0.0/33]}";
    let result = in_sync(vec![set(ENDPOINT), set(staged), set(invalid)]).flush().expect("a result");
    assert!(result.structure.endpoints.values().all(|endpoint| endpoint.denied.is_empty()));
}

#[test]
fn invalid_endpoint_is_closed_and_reported_once() {
    let mut calculator = in_sync(vec![set(ENDPOINT)]);
    assert_eq!(calculator.flush().expect("a result").structure.interfaces.len(), 1);
    let invalid = "kind: HostEndpoint\nmetadata: {name: h1-eth0}\nspec: {node: h1, interfaceName: eth0, expectedIPs: [x]}";
    calculator.on_update(set(invalid));
    let result = calculator.flush().expect("a result");
    assert!(result.structure.endpoints.values().all(|endpoint| !endpoint.denied.is_empty()));
    assert_eq!(result.structure.interfaces.len(), 1);
    for part in ["Validation failed", "h1-eth0", "denying its traffic", "expectedIPs"] {
        assert!(result.notices[0].contains(part), "{:?}", result.notices);
    }
    calculator.on_update(set(invalid));
    assert_eq!(calculator.flush(), None, "reported already");
}

#[test]
fn invalid_workload_endpoint_does_not_open_its_interface() {
    let workload = |address: &str| {
        set(&format!(
            "kind: WorkloadEndpoint\nmetadata: {{name: h1-cni-a-eth0, namespace: prod}}\nspec: {{node: h1, \
             orchestrator: cni, containerID: a, endpoint: eth0, interfaceName: cali1, ipNetworks: [{address}]}}"
        ))
    };
    let mut calculator = in_sync(vec![workload("10.65.0.2/32")]);
    assert!(calculator.flush().expect("a result").structure.has_workloads);
    calculator.on_update(workload("10.65.0.2/24"));
    let result = calculator.flush().expect("a result");
    assert!(result.structure.has_workloads && result.structure.interfaces.is_empty());
}

/// The same object with a field that this version does not know.
fn newer(text: &str, parent: &str) -> Update {
    let mut value = resource(text).to_value();
    value.pointer_mut(parent).expect("the parent of the field")["newField"] = 1.into();
    Update::Set(Box::new(AnyResource::from_value(value, Unknown::Keep).expect("a readable resource")))
}

#[test]
fn objects_with_fields_of_a_newer_version_deny_the_endpoints_that_depend_on_them() {
    let policy = "kind: GlobalNetworkPolicy\nmetadata: {name: p}\nspec: {tier: t, selector: has(ep), \
         ingress: [{action: Deny, source: {selector: has(blocked)}}, {action: Allow}]}";
    let tier = "kind: Tier\nmetadata: {name: t}\nspec: {order: 1}";
    let blocked =
        "kind: GlobalNetworkSet\nmetadata: {name: n, labels: {blocked: ''}}\nspec: {nets: [192.0.2.1]}";
    let all = [ENDPOINT, policy, tier, blocked];
    let endpoint = |calc: &mut Calculator| {
        let answer = calc.flush().expect("an answer");
        let endpoint = &answer.structure.endpoints[&ResourceKey::global(Kind::HostEndpoint, "h1-eth0")];
        (!endpoint.denied.is_empty(), answer.report.refusals.len(), answer.notices.len())
    };
    for (text, parent) in
        [(ENDPOINT, "/spec"), (policy, "/spec/ingress/0/source"), (tier, "/spec"), (blocked, "/spec")]
    {
        let mut calc = in_sync(all.map(set).into());
        assert!(endpoint(&mut calc) == (false, 0, 0), "{text}");
        calc.on_update(newer(text, parent));
        assert_eq!(endpoint(&mut calc), (true, 1, 1), "{text}");
        calc.on_update(set(text));
        assert!(endpoint(&mut calc) == (false, 0, 0), "{text}");
        calc.on_update(newer(text, "/metadata"));
        assert_eq!(calc.flush(), None, "metadata is not enforced: {text}");
    }
}

#[test]
fn network_set_with_newer_fields_is_found_by_the_labels_of_its_namespace() {
    let policy = "kind: GlobalNetworkPolicy\nmetadata: {name: p}\nspec: {selector: has(ep), \
         ingress: [{action: Deny, source: {namespaceSelector: env == 'test'}}, {action: Allow}]}";
    let namespace = "kind: Profile\nmetadata: {name: kns.a}\nspec: {labelsToApply: {pcns.env: test}}";
    let blocked = "kind: NetworkSet\nmetadata: {name: n, namespace: a}\nspec: {nets: [192.0.2.1]}";
    let mut calculator = in_sync(vec![set(ENDPOINT), set(policy), set(namespace), newer(blocked, "/spec")]);
    let result = calculator.flush().expect("a result");
    let endpoint = &result.structure.endpoints[&ResourceKey::global(Kind::HostEndpoint, "h1-eth0")];
    assert!(!endpoint.denied.is_empty());
}

#[test]
fn missing_profile_is_reported_once() {
    let lists = "kind: HostEndpoint\nmetadata: {name: h1-eth0}\nspec: {node: h1, interfaceName: eth0, profiles: [nope]}";
    let mut calculator = in_sync(vec![set(lists)]);
    let result = calculator.flush().expect("a result");
    assert_eq!(result.notices.len(), 1);
    assert!(result.notices[0].starts_with("Profile nope: it does not exist"), "{}", result.notices[0]);
    calculator.on_update(set("kind: Tier\nmetadata: {name: t}\nspec: {order: 1}"));
    assert_eq!(calculator.flush(), None, "reported already");
    calculator.on_update(set("kind: Profile\nmetadata: {name: nope}\nspec: {ingress: [{action: Allow}]}"));
    assert_eq!(calculator.flush().expect("a result").report.refusals, []);
}

#[test]
fn status_write_changes_nothing() {
    let mut calculator = in_sync(vec![set("kind: Node\nmetadata: {name: h1}")]);
    calculator.flush().expect("a result");
    calculator.on_update(set(
        "kind: Node\nmetadata: {name: h1, resourceVersion: '7'}\nstatus: {podCIDRs: [10.0.0.0/8]}",
    ));
    assert_eq!(calculator.flush(), None);
}

/// The resources of the property test, each with its possible specs, and the possible reports of a host.
const RESOURCES: &[(&str, &[&str])] = &[
    (
        "HostEndpoint a",
        &[
            "spec: {node: h1, interfaceName: eth0}",
            "spec: {node: h1, expectedIPs: [172.17.0.2], profiles: [p]}",
            "spec: {node: h2, expectedIPs: [172.17.0.2], ports: [{name: web, protocol: TCP, port: 80}]}",
            "spec: {node: h1}",
        ],
    ),
    (
        "HostEndpoint b",
        &[
            "spec: {node: h1, interfaceName: eth0, expectedIPs: [172.17.0.2, 10.0.0.1]}",
            "spec: {node: h1, interfaceName: '*', profiles: [nope]}",
            "spec: {node: h3, expectedIPs: [10.0.0.1, fd00::1], profiles: [p], ports: [{name: web, protocol: UDP, port: 53}]}",
        ],
    ),
    (
        "GlobalNetworkSet n",
        &[
            "spec: {nets: [10.0.0.0/8, 10.0.0.1/32]}",
            "spec: {nets: [10.0.0.1/32, 0.0.0.0/0]}",
            "spec: {nets: [10.0.0.1/32, fd00::/8, nonsense]}",
        ],
    ),
    (
        "GlobalNetworkPolicy x",
        &[
            "spec: {selector: all(), ingress: [{action: Allow, source: {selector: role == 'x'}}]}",
            "spec: {tier: t, selector: role == 'x', egress: [{action: Pass, protocol: TCP, destination: {ports: [web]}}]}",
            "spec: {order: 1, selector: has(role), ingress: [{action: Deny, http: {methods: [GET]}}]}",
        ],
    ),
    (
        "GlobalNetworkPolicy y",
        &[
            "spec: {order: 5, ingress: [{action: Deny, source: {notSelector: has(role)}}]}",
            "spec: {doNotTrack: true, applyOnForward: true, ingress: [{action: Deny}]}",
            "spec: {tier: t, applyOnForward: true, ingress: [{action: Log}], egress: [{action: Allow}]}",
        ],
    ),
    (
        "NetworkPolicy prod/z",
        &[
            "spec: {tier: t, ingress: [{action: Allow, source: {selector: role == 'x'}}]}",
            "spec: {selector: role == 'x', egress: [{action: Pass, source: {notSelector: role == 'y'}}, {action: Deny}]}",
        ],
    ),
    (
        "StagedGlobalNetworkPolicy s",
        &["spec: {order: 0, ingress: [{action: Deny, source: {selector: role == 'y'}}]}"],
    ),
    (
        "WorkloadEndpoint prod/h1-k8s-w-eth0",
        &[
            "spec: {node: h1, orchestrator: k8s, pod: w, endpoint: eth0, interfaceName: cali1, ipNetworks: [10.65.0.2/32], profiles: [p]}",
            "spec: {node: h1, orchestrator: k8s, pod: w, endpoint: eth0, interfaceName: tap1, ipNetworks: [10.0.0.1/32, fd00::2/128]}",
        ],
    ),
    (
        "NetworkSet prod/m",
        &["spec: {nets: [10.0.0.0/9, 10.65.0.2/32]}", "spec: {nets: [0.0.0.0/1, 128.0.0.0/1, fd00::1]}"],
    ),
    (
        "Profile kns.prod",
        &["spec: {labelsToApply: {role: x}}", "spec: {labelsToApply: {role: y, pcns.stage: live}}"],
    ),
    (
        "Addresses h1",
        &[r#"{"eth0": ["172.17.0.2", "10.0.0.9"]}"#, r#"{"eth0": ["10.0.0.1"], "eth1": ["fd00::1"]}"#],
    ),
    ("Tier t", &["spec: {order: 3}", "spec: {order: 3000000, defaultAction: Pass}"]),
    (
        "Profile p",
        &[
            "spec: {labelsToApply: {role: x}, ingress: [{action: Allow}]}",
            "spec: {egress: [{action: Deny, destination: {selector: role == 'y'}}]}",
        ],
    ),
    (
        "FelixConfiguration default",
        &["spec: {interfaceExclude: eth0}", "spec: {failsafeInboundHostPorts: [], ipv6Support: false}"],
    ),
    (
        "FelixConfiguration some",
        &["spec: {nodeSelector: role == 'x', interfacePrefix: tap, nftablesFilterDenyAction: Reject}"],
    ),
    ("Node h1", &["spec: {}"]),
];

const LABELS: [&str; 3] = ["{}", "{role: x}", "{role: y}"];

/// Sets resource `RESOURCES[at]` to spec number `choice` with some labels; 0 removes it.
fn update(at: usize, choice: usize, labels: usize) -> Update {
    let (identity, bodies) = RESOURCES[at];
    let (kind, name) = identity.split_once(' ').expect("kind and name");
    if kind == "Addresses" {
        return report(name, choice.checked_sub(1).map_or("{}", |body| bodies[body % bodies.len()]));
    }
    let (namespace, name) =
        name.split_once('/').map_or((None, name), |(namespace, name)| (Some(namespace), name));
    let Some(body) = choice.checked_sub(1) else {
        let kind = Kind::from_name(kind).expect("a kind");
        return Update::Deleted(match namespace {
            Some(namespace) => ResourceKey::namespaced(kind, namespace, name),
            None => ResourceKey::global(kind, name),
        });
    };
    let namespace = namespace.map(|namespace| format!(", namespace: {namespace}")).unwrap_or_default();
    let labels = if kind == "FelixConfiguration" { "{}" } else { LABELS[labels] };
    set(&format!(
        "kind: {kind}\nmetadata: {{name: {name}, labels: {labels}{namespace}}}\n{}",
        bodies[body % bodies.len()]
    ))
}

fn some_links() -> impl Strategy<Value = Interfaces> {
    prop_oneof![
        Just(links(&[("eth0", "172.17.0.2"), ("eth1", "10.0.0.1")])),
        Just(links(&[("eth0", "172.17.0.9"), ("eth1", "172.17.0.2 fd00::2")])),
        Just(links(&[("lo", "127.0.0.1")])),
    ]
}

/// How a calculator receives updates.
#[derive(Clone, Copy, Debug)]
struct Delivery {
    /// The number of updates between two results.
    group: usize,
    /// The update after which the node starts again, with a new calculator and the current resources.
    restart: usize,
}

/// In one group, without a restart.
const AT_ONCE: Delivery = Delivery { group: usize::MAX, restart: usize::MAX };

/// The result after one sequence of updates, without notices, which depend on the sequence.
fn result_of(updates: &[Update], delivery: Delivery, before: &Interfaces, after: &Interfaces) -> Desired {
    let start = |current: &BTreeMap<ResourceKey, Update>| {
        let mut calculator = Calculator::new("h1");
        calculator.on_interfaces(before);
        current.values().for_each(|update| calculator.on_update(update.clone()));
        calculator.on_in_sync();
        calculator
    };
    let mut current = BTreeMap::new();
    let mut calculator = start(&current);
    let (mut last, mut cache) = (None, Cache::default());
    let options = RenderOptions { samples: true, parts: PartSizes::SMALLEST, ..RenderOptions::default() };
    let mut report = Arc::<DesiredReport>::default();
    let mut flush = |calculator: &mut Calculator| {
        calculator.flush().inspect(|desired| {
            assert_eq!(
                desired.report.endpoints_after(&report, report.endpoints()),
                desired.report.endpoints()
            );
            report = Arc::clone(&desired.report);
            assert_eq!(
                render_again(desired, &options, &mut cache),
                render(desired, &options),
                "with the cache"
            )
        })
    };
    for (index, update) in updates.iter().enumerate() {
        calculator.on_update(update.clone());
        match update {
            Update::Set(resource) => current.insert(resource.key(), update.clone()),
            Update::Ban { name, .. } => {
                current.insert(ResourceKey::global(Kind::GlobalNetworkSet, name), update.clone())
            }
            Update::Encoded { key, .. } => current.insert(key.clone(), update.clone()),
            Update::Deleted(key) => current.remove(key),
            Update::NoBans | Update::KeptBans(_) => unreachable!("the generator deletes bans one by one"),
            // No resource has this key.
            Update::Addresses { node, .. } => {
                current.insert(ResourceKey::global(Kind::NodeReport, node), update.clone())
            }
        };
        if index == delivery.restart {
            calculator = start(&current);
        }
        if (index + 1) % delivery.group == 0 {
            last = flush(&mut calculator).or(last);
        }
    }
    calculator.on_interfaces(after);
    last = flush(&mut calculator).or(last);
    Desired { notices: Vec::new(), ..last.expect("a result") }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// All updates in order with a restart, every update twice, and only the last ones in any order give the same result,
    /// and so the same ruleset.
    #[test]
    fn result_depends_only_on_the_current_resources(
        history in proptest::collection::vec((0..RESOURCES.len(), 0usize..5, 0usize..3), 0..60),
        group in 1usize..9,
        restart in 0usize..60,
        rotation in any::<prop::sample::Index>(),
        before in some_links(),
        after in some_links(),
    ) {
        let steps: Vec<Update> = history.iter().map(|(at, choice, labels)| update(*at, *choice, *labels)).collect();
        let end: BTreeMap<usize, Update> =
            history.iter().zip(&steps).map(|((at, ..), update)| (*at, update.clone())).collect();
        let mut end: Vec<Update> = end.into_values().collect();
        let from_scratch = result_of(&end, AT_ONCE, &after, &after);
        let check = |updates: &[Update], delivery, what: &str| {
            let result = result_of(updates, delivery, &before, &after);
            prop_assert_eq!(&result, &from_scratch, "{}", what);
            let rulesets = [&result, &from_scratch].map(|desired| render(desired, &RenderOptions::default()));
            prop_assert_eq!(&rulesets[0], &rulesets[1], "{}", what);
            Ok(())
        };
        let in_groups = Delivery { group, restart: usize::MAX };
        check(&steps, in_groups, "forward")?;
        check(&steps, Delivery { group, restart }, "with a restart")?;
        let twice: Vec<Update> = steps.iter().flat_map(|update| [update.clone(), update.clone()]).collect();
        check(&twice, in_groups, "twice")?;
        end.reverse();
        check(&end, in_groups, "reversed")?;
        let middle = if end.is_empty() { 0 } else { rotation.index(end.len()) };
        end.rotate_left(middle);
        check(&end, Delivery { group: 1, restart }, "rotated")?;
    }
}
