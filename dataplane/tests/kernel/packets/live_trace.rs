//! Compares live traces with the evaluator for random policy: the same verdict, and the same matching rules in each stage.

use appliance_analysis::evaluator::{Evaluation, Evaluator};
use appliance_dataplane::live_trace::{Enforced, Recorder, add_rules};
use appliance_dataplane::nft::Expr;
use appliance_resources::Action;
use appliance_resources::packet::live_trace::{self, Flow, Object};
use appliance_resources::packet::stage::Stage;
use appliance_resources::packet::{ConnectionState, Packet};
use appliance_resources::rule::verdict::Verdict;

use super::comparison::{random_case, read};
use super::enforce::{desired, ruleset};
use super::extensions::NOW;
use super::host::TestHost;
use crate::netns::inside;
use crate::rng::seed;

const POLICIES: u64 = 100;

/// A rule that matched: stage, endpoint, policy, number and action.
type Match = (String, Option<Object>, Object, usize, Action);

#[test]
#[ignore = "long: make test-all runs it"]
fn live_trace_names_the_rules_of_the_evaluator() {
    inside(|namespace, _| {
        let (mut host, first, mut compared) = (TestHost::new(namespace, 0), seed(), 0);
        for seed in (0..POLICIES).map(|number| first.wrapping_add(number)) {
            let scenario = read(&random_case(seed)).expect("a scenario");
            let packets: Vec<Packet> = scenario.probes.iter().map(|probe| probe.packet.clone()).collect();
            let mut rules = ruleset(&scenario.host, &scenario.objects);
            add_rules(&mut rules, &packets.iter().map(flow).collect::<Vec<_>>());
            for rule in rules.chains.values_mut().flat_map(|chain| chain.rules_mut()) {
                rule.exprs_mut().retain(|expr| !matches!(expr, Expr::Limit(_)));
            }
            host.load(&rules).expect("rules that the kernel accepts");
            namespace.nft("add element inet appliance live/on { ipv4 timeout 10m, ipv6 timeout 10m }");
            let enforced = Enforced::new(1, &desired(&scenario.host, &scenario.objects).structure);
            let evaluator = Evaluator::at(NOW, scenario.host.clone(), &scenario.objects);
            for (id, packet) in (1..).zip(&packets) {
                let mut recorder = Recorder::open(&rules.table).expect("a netlink socket");
                let passed = host.passes(id, packet);
                recorder.read(&enforced);
                let expected = evaluator.evaluate_connection(packet).request;
                let context = format!("APPLIANCE_SEED={seed}: {packet:?}\n{:?}", recorder.recording());
                let [traced] = &recorder.recording().packets[..] else { panic!("{context}") };
                assert_eq!(
                    (traced.verdict, passed),
                    (Some(expected.verdict), expected.verdict == Verdict::Allow),
                    "{context}"
                );
                assert_eq!(traced.to, flow(packet).server(), "{context}");
                compared += compare(traced, &expected, &context);
            }
        }
        println!("{compared} rules were compared");
        assert!(compared > POLICIES as usize);
    });
}

fn flow(packet: &Packet) -> Flow {
    let icmp_type = packet.icmp.map(|icmp| icmp.r#type);
    Flow { source: packet.source, destination: packet.destination, protocol: packet.protocol, icmp_type }
}

/// Returns the number of compared rules.
fn compare(traced: &live_trace::TracedPacket, evaluation: &Evaluation<'_>, context: &str) -> usize {
    let matched =
        |step: live_trace::Step| Some((step.stage?, step.endpoint, step.policy?, step.rule?, step.action?));
    let mut found: Vec<Match> = traced.steps.iter().cloned().filter_map(matched).collect();
    // The evaluator has this stage only for the packets that are translated afterwards.
    let has_published = evaluation.stages.iter().any(|stage| stage.stage == Stage::Published);

    // A packet without a tracked connection cannot get the label of `published`, so `input` evaluates the same chain again.
    let has_no_label =
        matches!(evaluation.packet.connection, ConnectionState::Invalid | ConnectionState::Untracked);
    if has_no_label && !has_published && found.iter().any(|(stage, ..)| stage == "input") {
        found.retain(|(stage, ..)| stage != "published");
    }

    let stage_of = |stage: &str| {
        let other = match stage {
            "published" if !has_published => Stage::Input,
            "blocks" => Stage::PreDnat,
            _ => return stage.to_owned(),
        };
        other.info().name.to_owned()
    };
    found.iter_mut().for_each(|found| found.0 = stage_of(&found.0));
    let mut expected: Vec<Match> = Vec::new();
    for stage in &evaluation.stages {
        expected.extend(stage.steps.iter().filter_map(|step| {
            let rule = step.rule.filter(|rule| rule.mismatch.is_none())?;
            let (name, endpoint) = (stage.stage.info().name.to_owned(), stage.endpoint.map(Object::from));
            Some((name, endpoint, step.policy.into(), rule.index + 1, rule.action))
        }));
    }
    // Stages with the same hook and priority have no fixed order in the kernel, and a dropped packet meets only some of them.
    let last = evaluation.stages.last().map(|stage| stage.stage.info());
    let dropped_in = traced.steps.last().and_then(|step| step.stage.as_deref()).map(stage_of);
    let dropped_in = dropped_in.as_deref();
    if let Some(last) = last.filter(|_| evaluation.verdict == Verdict::Deny) {
        let infos = Stage::ALL.map(Stage::info).into_iter();
        let unordered: Vec<&str> = infos
            .filter(|info| (info.hook, info.priority) == (last.hook, last.priority))
            .map(|info| info.name)
            .collect();
        assert!(dropped_in.is_some_and(|stage| unordered.contains(&stage)), "{context}");
        // With this setting, the kernel drops the packet without a look at the policy.
        let is_closed =
            traced.steps.iter().any(|step| step.check == Some("defaultEndpointToHostAction".into()));
        let same_stage = dropped_in.filter(|stage| *stage == last.name && !is_closed);
        for list in [&mut found, &mut expected] {
            list.retain(|(stage, ..)| !unordered.contains(&stage.as_str()) || same_stage == Some(stage));
        }
    }
    for list in [&mut found, &mut expected] {
        list.sort_by(|one, other| one.0.cmp(&other.0));
    }
    assert_eq!(found, expected, "{context}");
    found.len()
}
