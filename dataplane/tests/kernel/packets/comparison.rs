//! Compares the evaluator with the rules in the kernel: random policy, and packets at its boundaries.
//!
//! A difference is reduced to the smallest case. Add the printed line with the right verdict to
//! `testdata/differences.jsonl`, which has the format of the recorded verdicts: another test replays it. `APPLIANCE_SEED=N` begins with the policy that has this seed, and `APPLIANCE_COMPARE=N` compares N
//! policies instead of 2,000. In some of the cases, the answers of `ctl trace` must agree, too.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use appliance_analysis::evaluator::Evaluator;
use appliance_dataplane::nft::Expr;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::packet::{Packet, Path};
use serde_json::{Value, json};

use super::enforce::{ruleset, verdicts, verdicts_with};
use super::host::{TestHost, Verdict};
use super::random_packets::{self, route};
use super::recorded_verdicts::outcome;
use super::reduction::reduce;
use super::traces::{Traces, reported};
use super::{extensions, large_sets, random_policy};
use crate::netns::inside;
use crate::recorded::{self, Scenario};
use crate::rng::{Rng, seed};

const POLICIES: u64 = 1_000;
const PACKETS: usize = 50;
/// One of this number of policies has large network sets.
const LARGE_SETS_EVERY: u64 = 5;
/// One of this number of policies has what Calico does not have.
const EXTENSIONS_EVERY: u64 = 3;
/// One of this number of policies has long lists.
const LONG_LISTS_EVERY: u64 = 23;
/// Threads for each processor. The kernel needs some milliseconds to replace a ruleset, but no processor.
const THREADS: usize = 2;
/// The test ends after this number of differences.
const DIFFERENCES_MAX: usize = 5;

/// Packets for which the answer of `ctl trace` was compared.
static TRACED: AtomicU64 = AtomicU64::new(0);

/// Differences that were found and corrected.
const KNOWN: &str = include_str!("../../../testdata/differences.jsonl");

#[test]
fn corrected_differences_do_not_return() {
    inside(|namespace, _| {
        let mut host = TestHost::new(namespace, 0);
        for line in KNOWN.lines() {
            let case: Value = serde_json::from_str(line).expect("a scenario");
            assert_eq!(difference(&mut host, &case), None, "{line}");
            let scenario = read(&case).expect("a scenario");
            let verdicts = verdicts(&mut host, &scenario).expect("rules that the kernel accepts");
            for (probe, verdict) in scenario.probes.iter().zip(verdicts) {
                assert_eq!(outcome(probe, verdict), probe.outcome, "{line}");
            }
        }
    });
}

#[test]
#[ignore = "long: make test-all runs it"]
fn evaluator_agrees_with_the_kernel() {
    #[expect(clippy::disallowed_methods, reason = "selects a longer run")]
    let given = std::env::var("APPLIANCE_COMPARE").ok().and_then(|text| text.parse().ok());
    let count = given.unwrap_or(POLICIES);
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let (first, next, found) = (seed(), AtomicU64::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for thread in 0..processors * THREADS {
            let (next, found) = (&next, &found);
            scope.spawn(move || {
                inside(|namespace, _| {
                    let mut host = TestHost::new(namespace, thread % processors);
                    let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
                    let random = numbers.take_while(|number| *number < count);
                    for case in random.map(|number| random_case(first.wrapping_add(number))) {
                        let difference = smallest_difference(&mut host, case);
                        let mut found = found.lock().expect("no other thread has failed");
                        found.extend(difference);
                        if found.len() >= DIFFERENCES_MAX {
                            break;
                        }
                    }
                });
            });
        }
    });
    let found = found.into_inner().expect("no thread has failed");
    assert!(found.is_empty(), "{}", found.join("\n\n"));
    let traced = TRACED.load(Ordering::Relaxed);
    // A short run for one seed may have no such case.
    assert!(count < 100 || traced > count * PACKETS as u64 / 20, "only {traced} packets were traced");
}

#[test]
fn random_policy_has_shared_sets_on_both_sides_of_rules() {
    let second_side = |seed| {
        let scenario = read(&random_case(seed * LARGE_SETS_EVERY)).expect("a scenario");
        let rules = ruleset(&scenario.host, &scenario.objects)
            .chains
            .into_values()
            .flat_map(|chain| chain.rules.to_vec());
        let lookups = rules.filter(|rule| rule.label().starts_with("lookup"));
        lookups.map(|rule| rule.exprs.iter().filter_map(Expr::set).count()).max().unwrap_or(0)
    };
    let sets_in_one_rule: Vec<usize> = (0..100).map(second_side).collect();
    assert!(sets_in_one_rule.iter().filter(|sets| **sets > 1).count() > 20, "{sets_in_one_rule:?}");
    assert_eq!(sets_in_one_rule.iter().max(), Some(&32), "a selector needs several such rules");
}

/// Describes the smallest case with the difference of this one.
fn smallest_difference(host: &mut TestHost, case: Value) -> Option<String> {
    difference(host, &case)?;
    let case = reduce(case, |case| can_be_stored(case) && difference(host, case).is_some());
    let difference = difference(host, &case).unwrap_or_default();
    Some(format!("APPLIANCE_SEED={}: {difference}\n{case}", case["scenario"]))
}

/// Whether the API accepts all objects.
fn can_be_stored(case: &Value) -> bool {
    let mut objects = case["resources"].as_array().into_iter().flatten();
    objects.all(|object| random_policy::is_accepted(object) && object["metadata"]["name"].is_string())
}

pub(super) fn random_case(seed: u64) -> Value {
    let mut rng = Rng::new(seed);
    let mut resources = random_policy::objects(&mut rng);
    if seed.is_multiple_of(LARGE_SETS_EVERY) {
        large_sets::add(&mut rng, &mut resources);
        resources.retain(random_policy::is_accepted);
    }
    if seed.is_multiple_of(LONG_LISTS_EVERY) {
        random_policy::add_long_lists(&mut rng, &mut resources);
    }
    let is_extended = seed.is_multiple_of(EXTENSIONS_EVERY);
    if is_extended {
        extensions::add(&mut rng, &mut resources);
        resources.retain(random_policy::is_accepted);
    }
    let probes = random_packets::packets(&mut rng, &resources, PACKETS);
    // The order of the updates must not matter.
    let middle = rng.below(resources.len() as u64) as usize;
    resources.rotate_left(middle);
    let interfaces = json!({
        "lo": ["127.0.0.1", "::1"], "eth0": ["10.0.0.1", "10.0.0.2", "fd00:a::1"], "eth1": ["10.0.1.1", "fd00:b::1"],
        "cali1": [], "cali2": [],
    });
    let host = json!({
        "name": "h1", "interfaces": interfaces, "failsafeInbound": [{"protocol": "TCP", "port": 22}],
        "failsafeOutbound": [{"protocol": "UDP", "port": 53}],
        "endpointToHostAction": rng.choose(&["Accept", "Drop"]),
    });
    let always_open = rng.percent(50);
    json!({"scenario": seed, "alwaysOpen": always_open, "reportsAddresses": rng.percent(20), "host": host,
        "overLimits": is_extended && rng.percent(40),
        "resources": resources, "probes": probes})
}

/// Describes the first packet for which the evaluator and the kernel do not agree. `None` also for cases that cannot be
/// read, because `reduce` creates such cases.
fn difference(host: &mut TestHost, case: &Value) -> Option<String> {
    let scenario = read(case)?;
    let mut evaluator = Evaluator::at(extensions::NOW, scenario.host.clone(), &scenario.objects);
    let (mut rules, is_over_limits) =
        (ruleset(&scenario.host, &scenario.objects), case["overLimits"] == true);
    if is_over_limits {
        evaluator = evaluator.over_limits();
        for rule in rules.chains.values_mut().flat_map(|chain| chain.rules_mut()) {
            rule.exprs_mut().retain(|expr| !matches!(expr, Expr::OverLimit { .. }));
        }
    }
    let found = match verdicts_with(host, &rules, &scenario) {
        Ok(found) => found,
        Err(error) => return Some(format!("the kernel refuses the rules: {error}")),
    };
    let traces = (case["reportsAddresses"] == true && !is_over_limits).then(|| Traces::new(&scenario));
    scenario.probes.iter().zip(found).find_map(|(probe, found)| {
        let (packet, found) = (&probe.packet, without_lost_answer(&probe.packet, found));
        let expected = without_lost_answer(packet, expected(&evaluator, packet));
        if expected != found {
            return Some(format!("evaluator: {expected:?}, kernel: {found:?}, {packet:?}"));
        }
        let traced = traces.as_ref()?.allows(packet)?;
        TRACED.fetch_add(1, Ordering::Relaxed);
        let is_allowed = matches!(found, Verdict::Passed { answer, .. } if answer != Some(false));
        (traced != is_allowed).then(|| format!("trace allows it: {traced}, kernel: {found:?}, {packet:?}"))
    })
}

/// The answer to a workload with a wrong source address goes elsewhere.
fn without_lost_answer(packet: &Packet, verdict: Verdict) -> Verdict {
    let from = packet.path.interface(InterfaceSide::Arriving).filter(|from| *from != "lo");
    match verdict {
        Verdict::Passed { destination, .. } if from.is_some_and(|from| from != route(packet.source.ip())) => {
            Verdict::Passed { destination, answer: None }
        }
        verdict => verdict,
    }
}

pub(super) fn read(case: &Value) -> Option<Scenario> {
    let is_stored =
        |object: &Value| random_policy::is_accepted(object) && object["metadata"]["name"].is_string();
    if !case["resources"].as_array()?.iter().all(is_stored) {
        return None;
    }
    let mut scenario = recorded::read(&case.to_string()).ok()?;
    scenario.objects.iter_mut().for_each(large_sets::pad);
    if case["alwaysOpen"] == true {
        let members = ["10.0.0.10:2379", "[fd00:b::10]:8056"].map(|text| text.parse().expect("an address"));
        scenario.host.always_open = AlwaysOpen::for_node([8055].into(), members.into());
        scenario.host.always_open.resolvers = members.map(|member: SocketAddr| member.ip()).into();
    }
    if case["reportsAddresses"] == true {
        let reported = reported(&scenario);
        scenario.objects.iter_mut().for_each(|object| reported.complete(object));
    }
    let packets = scenario.probes.iter_mut().map(|probe| &mut probe.packet);
    for packet in packets.filter(|packet| packet.translated_to.is_some()) {
        let is_from_host = matches!(packet.path, Path::Out { .. } | Path::Loopback);
        let first = route(packet.destination.ip());
        let last = packet.path.interface(InterfaceSide::Leaving);
        packet.leaves_untranslated = (is_from_host && last != Some(first)).then(|| first.to_owned());
    }
    Some(scenario)
}

fn expected(evaluator: &Evaluator, packet: &Packet) -> Verdict {
    let connection = evaluator.evaluate_connection(packet);
    let is_allowed = |verdict| verdict == appliance_resources::rule::verdict::Verdict::Allow;
    if !is_allowed(connection.request.verdict) {
        return Verdict::Dropped;
    }
    let last = &connection.request.packet;
    Verdict::Passed {
        destination: last.translated_to.unwrap_or(last.destination),
        answer: connection.reply.map(|reply| is_allowed(reply.verdict)),
    }
}
