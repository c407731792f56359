//! Counts packets that pass while the policy changes a thousand times. Every version of the policy drops them.

use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use appliance_dataplane::Update;
use appliance_dataplane::nft::plan::{LoadMode, plan};
use appliance_dataplane::nft::{
    Actual, Chain, Element, Elements, Expr, Family, Hook, HookPoint, Kernel, Nft, NftError, Op, Operation,
    Rule, Ruleset, Set, SetKind, Side, Verdict,
};
use appliance_dataplane::policy::Calculator;
use appliance_dataplane::rule_renderer::{RenderOptions, render, render_again};
use appliance_host::interfaces::Interfaces;
use appliance_resources::{AnyResource, Unknown};
use serde_json::{Value, json};

use crate::netns::{NFT, Namespace, inside};
use crate::rulesets::{TABLE, set};

const CHANGES: u32 = 1_000;
/// How often a timed set is filled.
const FILLINGS: u32 = 1_000;
/// Members of each set. With this many, the kernel needs a measurable time to fill an interval set.
const MEMBERS: u32 = 300;
/// Each change waits until the flood has sent this many packets for it, because the thread of the flood may get little time.
const PACKETS_PER_CHANGE: u32 = 128;
/// Pause between bursts of 64 packets.
const PAUSE: Duration = Duration::from_micros(100);

/// One version of the policy. All versions drop packets from 10.9.0.1. Some versions deny the addresses of a set that
/// contains 10.9.0.1: there, a set that is empty for a moment lets packets pass. The others allow only the addresses of
/// a set that does not contain it.
///
/// The changes repeat after eight steps:
///
/// * 0: new interval sets, 1: another rule, 2 and 3: other members;
/// * 4: new hash sets, 5: another rule, 6: other members, 7: another rule and other members.
fn version(number: u32) -> Ruleset {
    // Sets and chains get new names after four steps.
    let (name_number, step) = (number / 4, (number % 8) as usize);
    let uses_denied_set = [false, true, true, true, false, true, true, false][step];
    let first_net = name_number + [0, 0, 1, 2, 0, 0, 1, 2][step];
    let interval = name_number.is_multiple_of(2);
    let mut wanted = Ruleset::new(TABLE);
    let net = |at: u32| format!("10.{}.{}.0/24", 10 + (first_net + at) % 200, at % 250);
    let kind = if interval { SetKind::Nets(Family::V4) } else { SetKind::Addresses(Family::V4) };
    let member = |net: String| {
        let net: ipnet::IpNet = net.parse().unwrap();
        if interval { Element::Net(net) } else { Element::address(net.addr()) }
    };
    let (allowed, denied) = (format!("allowed_{name_number}"), format!("denied_{name_number}"));
    wanted.sets.insert(allowed.clone(), set(kind, (0..MEMBERS).map(|at| member(net(at)))));
    let sender = if interval { "10.9.0.0/24" } else { "10.9.0.1/32" };
    let denied_members = (0..MEMBERS).map(|at| member(net(at + 7))).chain([member(sender.to_owned())]);
    wanted.sets.insert(denied.clone(), set(kind, denied_members));
    let source =
        |set: &str, op| Expr::AddressSet { side: Side::Source, op, family: Family::V4, set: set.to_owned() };
    let v4 = Expr::NfProto(Family::V4);
    let policy = if uses_denied_set {
        vec![
            Rule::new("deny", vec![v4.clone(), source(&denied, Op::Eq), Expr::drop()]),
            Rule::new("allow all others", vec![v4, source(&denied, Op::NotEq), Expr::accept()]),
        ]
    } else {
        vec![Rule::new("allow", vec![v4, source(&allowed, Op::Eq), Expr::accept()])]
    };
    let policy_chain = format!("policy_{}", name_number % 5);
    wanted.chains.insert(policy_chain.clone(), Chain::new(policy));
    let endpoint = vec![Rule::new("", vec![Expr::jump(policy_chain)]), Rule::new("", vec![Expr::drop()])];
    let endpoint_chain = format!("endpoint_{}", name_number % 4);
    wanted.chains.insert(endpoint_chain.clone(), Chain::new(endpoint));
    wanted.maps.insert("in".into(), [("flood".to_owned(), Verdict::Goto(endpoint_chain))].into());
    let hook = Hook::filter(HookPoint::Input, -5);
    let dispatch = Rule::new("", vec![Expr::Dispatch { side: Side::Source, map: "in".into() }]);
    wanted.chains.insert("input".into(), Chain::base(hook, vec![dispatch]));
    wanted
}

/// Connects the namespaces. The interface in `here` is called `flood`.
fn connect(here: &Namespace, there: &Namespace) {
    here.run(&format!("ip link add flood type veth peer name f0 netns {}", there.name));
    for (namespace, device, address) in [(here, "flood", "10.9.0.2/24"), (there, "f0", "10.9.0.1/24")] {
        namespace.run(&format!("ip addr add {address} dev {device}"));
        namespace.run(&format!("ip link set {device} up"));
    }
}

/// The packets that the rule with this comment has counted.
pub(crate) fn counted(namespace: &Namespace, comment: &str) -> u64 {
    let listing: serde_json::Value =
        serde_json::from_str(&namespace.run("nft -j list table inet measurement")).unwrap();
    let rules = listing["nftables"].as_array().unwrap().iter().map(|object| &object["rule"]);
    let rule = rules.into_iter().find(|rule| rule["comment"] == comment).unwrap();
    let counter =
        rule["expr"].as_array().unwrap().iter().find_map(|expr| expr["counter"]["packets"].as_u64());
    counter.unwrap()
}

/// Counts the packets before and after our table while `change` runs with the numbers from 0 to `last`.
fn count_leaks(
    last: u32,
    change: impl AsyncFn(&mut Kernel, &mut Actual, u32) -> Result<(), NftError> + Sync,
) {
    inside(|here, runtime| {
        let there = Namespace::new();
        connect(here, &there);
        here.nft("add table inet measurement");
        here.nft("add chain inet measurement before { type filter hook prerouting priority -400; }");
        here.nft("add chain inet measurement behind { type filter hook input priority 400; }");
        here.nft(
            "add rule inet measurement before ip saddr 10.9.0.1 udp dport 9 counter comment \"arrived\"",
        );
        here.nft("add rule inet measurement behind ip saddr 10.9.0.1 udp dport 9 counter comment \"leaked\"");
        let stop = AtomicBool::new(false);
        let sent = AtomicU32::new(0);
        std::thread::scope(|scope| {
            runtime.block_on(async {
                let mut kernel = Kernel::open(NFT.as_ref(), TABLE);
                let mut known = Actual::default();
                for number in 0..=last {
                    if number == 1 {
                        scope.spawn(|| flood(&there, &sent, &stop));
                    }
                    while sent.load(Ordering::Relaxed) < number * PACKETS_PER_CHANGE {
                        std::thread::sleep(PAUSE);
                    }

                    let changed = change(&mut kernel, &mut known, number).await;
                    if changed.is_err() {
                        stop.store(true, Ordering::Relaxed);
                    }
                    changed.unwrap_or_else(|error| panic!("change {number}: {error}"));
                }
            });
            stop.store(true, Ordering::Relaxed);
        });
        let (arrived, leaked) = (counted(here, "arrived"), counted(here, "leaked"));
        println!("{arrived} packets during {last} changes, {leaked} leaked");
        assert!(arrived > 100 * u64::from(last), "too few packets for this test: {arrived}");
        assert_eq!(leaked, 0, "of {arrived}");
    });
}

#[test]
#[ignore = "long: make test-all runs it"]
fn no_packet_passes_during_a_thousand_changes() {
    count_leaks(CHANGES, async |kernel, known, number| enforce(kernel, known, &version(number)).await);
}

/// The sender is always in one of two network sets, and a rule denies both. The bits of `state` choose the set, the size of
/// each set, and whether a second selector separates them.
fn with_network_sets(state: u32) -> Vec<Value> {
    let bit = |number: u32| state >> number & 1;
    let set = |number: u32| {
        let others = (0..[10, 1_200][bit(number) as usize])
            .map(|at| format!("{}.{}.{}.0/24", 11 + number, at / 256, at % 256));
        let nets: Vec<String> = others.chain((bit(2) == number).then(|| "10.9.0.0/24".to_owned())).collect();
        let name = format!("list{number}");
        json!({"kind": "GlobalNetworkSet", "metadata": {"name": name, "labels": {"list": name}}, "spec": {"nets": nets}})
    };
    let policy = |name: &str, rules: Value| json!({"kind": "GlobalNetworkPolicy", "metadata": {"name": name}, "spec": {"ingress": rules}});
    let selector = ["list == 'list0'", "list != 'other'"][bit(3) as usize];
    vec![
        set(0),
        set(1),
        policy("a", json!([{"action": "Deny", "source": {"selector": "has(list)"}}])),
        policy("b", json!([{"action": "Allow", "source": {"selector": selector}}, {"action": "Allow"}])),
        json!({"kind": "HostEndpoint", "metadata": {"name": "e"}, "spec": {"node": "here", "interfaceName": "flood"}}),
    ]
}

#[test]
#[ignore = "long: make test-all runs it"]
fn no_packet_passes_while_network_sets_become_shared_and_copied() {
    // Each state follows each other one.
    let state = |number: u32| if number.is_multiple_of(2) { number / 32 } else { number / 2 % 16 };
    count_leaks(511, async |kernel, known, number| {
        let mut calculator = Calculator::new("here");
        with_network_sets(state(number)).into_iter().for_each(|object| put(&mut calculator, object));
        calculator.on_interfaces(&Interfaces::new());
        calculator.on_in_sync();
        let options = RenderOptions { table: TABLE.to_owned(), ..RenderOptions::default() };
        enforce(kernel, known, &render(&calculator.flush().unwrap(), &options)).await
    });
}

fn put(calculator: &mut Calculator, mut object: Value) {
    object["apiVersion"] = "projectcalico.org/v3".into();
    let mut object = AnyResource::from_value(object, Unknown::Refuse).unwrap();
    object.set_defaults();
    calculator.on_update(Update::Set(Box::new(object)));
}

/// One of four policies denies the packets, each time at another place and with another key. The last policy would allow them.
#[test]
#[ignore = "long: make test-all runs it"]
fn no_packet_passes_while_a_denial_moves_among_ten_thousand_policies() {
    const POLICIES: u32 = 10_000;
    let policy = |name: String, order: u32, rule: Value| json!({"kind": "GlobalNetworkPolicy", "metadata": {"name": name}, "spec": {"order": order, "ingress": [rule]}});
    let rule = |action: &str, shape: u32, port: u32, net: &str| match shape % 3 {
        0 => json!({"action": action, "protocol": "UDP", "destination": {"ports": [port]}}),
        1 => json!({"action": action, "source": {"nets": [net]}}),
        _ => json!({"action": action, "destination": {"nets": [net]}}),
    };
    let mut calculator = Calculator::new("here");
    for number in 0..POLICIES {
        let net = format!("11.{}.{}.0/24", number / 256, number % 256);
        put(
            &mut calculator,
            policy(format!("p{number}"), number, rule("Allow", number % 2, 100 + number, &net)),
        );
    }
    put(&mut calculator, policy("last".to_owned(), POLICIES, rule("Allow", 0, 9, "")));
    put(
        &mut calculator,
        json!({"kind": "HostEndpoint", "metadata": {"name": "e"}, "spec": {"node": "here", "interfaceName": "flood"}}),
    );
    calculator.on_interfaces(&Interfaces::new());
    calculator.on_in_sync();
    let (calculator, cache) = (std::sync::Mutex::new(calculator), std::sync::Mutex::default());
    count_leaks(24, async |kernel, known, number| {
        let desired = {
            let mut calculator = calculator.lock().unwrap();
            for (step, port, net) in [(number + 3, 8, "10.8.0.0/24"), (number, 9, "10.9.0.0/24")] {
                // Some stay in their part, and others move far.
                put(
                    &mut calculator,
                    policy(
                        format!("deny{}", step % 4),
                        step / 2 * 3_571 % POLICIES,
                        rule("Deny", step, port, net),
                    ),
                );
            }
            // A wider network comes and goes beside the denial. Its rule matches no packet.
            let net = if number % 4 < 2 { "10.0.0.0/8" } else { "12.0.0.0/8" };
            let wider = json!({"action": "Allow", "notProtocol": "UDP", "source": {"nets": [net]}});
            put(&mut calculator, policy("a-wider".to_owned(), number / 2 * 3_571 % POLICIES, wider));
            calculator.flush().unwrap()
        };
        let options = RenderOptions { table: TABLE.to_owned(), ..RenderOptions::default() };
        let wanted = render_again(&desired, &options, &mut cache.lock().unwrap());
        enforce(kernel, known, &wanted).await
    });
}

/// A selector in a long list denies the sender, and the last policy would allow it. The selectors beside it gain and lose wider,
/// narrower and adjacent networks, which changes the keys of its part. The sender also moves to another part and back.
#[test]
#[ignore = "long: make test-all runs it"]
fn no_packet_passes_while_the_members_of_selectors_in_a_long_list_change() {
    const TEAMS: u32 = 200;
    let policy = |name: &str, order: u32, rules: Value| json!({"kind": "GlobalNetworkPolicy", "metadata": {"name": name}, "spec": {"order": order, "ingress": rules}});
    let rule = |action: &str, team: u32| json!({"action": action, "source": {"selector": format!("team == 't{team}'")}});
    let set = |name: &str, team: u32, net: &str| json!({"kind": "GlobalNetworkSet", "metadata": {"name": name, "labels": {"team": format!("t{team}")}}, "spec": {"nets": [net]}});
    let mut calculator = Calculator::new("here");
    for team in 0..TEAMS {
        put(&mut calculator, set(&format!("t{team}"), team, &format!("11.{team}.0.0/24")));
        put(&mut calculator, policy(&format!("p{team}"), 1 + team, json!([rule("Deny", team)])));
    }
    put(&mut calculator, policy("last", TEAMS + 1, json!([{"action": "Allow"}])));
    put(
        &mut calculator,
        json!({"kind": "HostEndpoint", "metadata": {"name": "e"}, "spec": {"node": "here", "interfaceName": "flood"}}),
    );
    calculator.on_interfaces(&Interfaces::new());
    calculator.on_in_sync();
    let state = std::sync::Mutex::new((calculator, Default::default()));
    count_leaks(120, async |kernel, known, number| {
        let wanted = {
            let (calculator, cache) = &mut *state.lock().unwrap();
            put(
                calculator,
                set(
                    "beside",
                    1 + number / 4 % 2,
                    ["10.9.1.0/24", "10.0.0.0/8", "10.8.255.0/24", "10.9.0.0/25"][number as usize % 4],
                ),
            );
            put(calculator, set("sender", number / 5 % 2 * 150, "10.9.0.0/24"));
            // The first policy names the first part and its sets.
            put(calculator, policy("first", number / 3 % 2 * TEAMS, json!([rule("Deny", 9)])));
            let options = RenderOptions { table: TABLE.to_owned(), ..RenderOptions::default() };
            render_again(&calculator.flush().unwrap(), &options, cache)
        };
        enforce(kernel, known, &wanted).await
    });
}

async fn enforce(kernel: &mut Kernel, known: &mut Actual, wanted: &Ruleset) -> Result<(), NftError> {
    for transaction in plan(&known.clone(), wanted, LoadMode::Direct) {
        kernel.run(&transaction).await?;
        known.replay(&transaction);
    }
    known.share(wanted);
    Ok(())
}

/// A rule drops the packets as long as the set has members.
#[test]
fn no_packet_passes_while_a_timed_set_is_filled_again() {
    let set = "timed".to_owned();
    let mut wanted = Ruleset::new(TABLE);
    wanted.sets.insert(set.clone(), Set::timed(SetKind::Families));
    let hook = Hook::filter(HookPoint::Input, -5);
    let rule = Rule::new("", vec![Expr::NfProtoSet { set: set.clone() }, Expr::drop()]);
    wanted.chains.insert("input".into(), Chain::base(hook, vec![rule]));
    let members: Elements = Family::ALL.map(Element::Family).into_iter().collect();
    let timeout = Duration::from_secs(60);
    let fill = [Operation::FillTimedSet { name: set, kind: SetKind::Families, members, timeout }];
    count_leaks(FILLINGS, async |kernel, known, number| {
        if number == 0 {
            for transaction in plan(known, &wanted, LoadMode::Direct) {
                kernel.run(&transaction).await?;
            }
        }
        kernel.run(&fill).await.map(drop)
    });
}

/// Sends packets until `stop` is set.
fn flood(from: &Namespace, sent: &AtomicU32, stop: &AtomicBool) {
    from.enter();
    let socket = UdpSocket::bind("10.9.0.1:0").expect("bind");
    socket.connect("10.9.0.2:9").expect("connect");
    while !stop.load(Ordering::Relaxed) {
        for _ in 0..64 {
            // ICMP errors and full queues do not matter.
            let _ = socket.send(&[0; 8]);
            sent.fetch_add(1, Ordering::Relaxed);
        }
        // Leaves time for the thread that changes the policy.
        std::thread::sleep(PAUSE);
    }
}
