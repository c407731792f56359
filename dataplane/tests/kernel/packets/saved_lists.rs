//! Random policy with long lists, as a boot loads it: closed while the lists are missing, and exact afterwards.

use std::fs;
use std::net::Ipv4Addr;

use appliance_dataplane::nft::actual::LONG_SET_MEMBERS;
use appliance_dataplane::nft::diff::diff;
use appliance_dataplane::nft::summary::TableSummary;
use appliance_dataplane::nft::{Element, Family, Kernel, Nft, Ruleset, Set, SetKind, steps};
use appliance_dataplane::saved_ruleset::{LastScript, RULESET_FILE};
use appliance_resources::{AnyResource, Kind};
use ipnet::IpNet;

use super::comparison::{random_case, read};
use super::enforce::{ruleset, verdicts_with};
use super::host::{TestHost, Verdict};
use crate::netns::{NFT, inside};
use crate::rng::{Rng, seed};
use crate::rulesets::TABLE;

const MARKER: &str = "lists_missing";

/// Each fifth seed of `random_case` has shared sets.
fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let first = seed() % 1_000_000;
    (first..first + count).map(|number| 5 * number)
}

#[test]
fn missing_members_of_lists_let_no_further_packet_pass() {
    inside(|namespace, _| {
        let mut host = TestHost::new(namespace, 0);
        let mut closed_more = 0;

        for seed in seeds(40) {
            let scenario = read(&random_case(seed)).expect("a scenario");
            let complete = ruleset(&scenario.host, &scenario.objects);
            let Some(partial) = while_loading(&mut Rng::new(seed), &complete) else { continue };

            let [complete, partial] = [complete, partial]
                .map(|rules| verdicts_with(&mut host, &rules, &scenario).expect("accepted rules"));
            for ((complete, partial), probe) in complete.into_iter().zip(partial).zip(&scenario.probes) {
                assert!(passed(partial) <= passed(complete), "case {seed}: {partial:?}, {:?}", probe.packet);
                closed_more += usize::from(passed(partial) < passed(complete));
            }
        }
        assert!(closed_more > 0, "no packet has depended on a list");
    });
}

/// The same table while each shared set has none or about half of its members. `None` if it has no such set.
fn while_loading(rng: &mut Rng, complete: &Ruleset) -> Option<Ruleset> {
    let mut partial = complete.clone();
    partial.sets.get_mut(MARKER)?.elements = Family::ALL.map(Element::Family).into_iter().collect();

    for (_, set) in
        partial.sets.iter_mut().filter(|(name, _)| name.starts_with("l4") || name.starts_with("l6"))
    {
        let percent = *rng.choose(&[0, 0, 50]);
        set.elements = set.elements.iter().copied().filter(|_| rng.percent(percent)).collect();
    }
    Some(partial)
}

/// How many of the request and its response have passed.
fn passed(verdict: Verdict) -> u8 {
    match verdict {
        Verdict::Dropped => 0,
        Verdict::Passed { answer, .. } => 1 + u8::from(answer != Some(false)),
    }
}

#[test]
fn script_with_appended_changes_gives_the_last_ruleset_in_steps_and_at_once() {
    inside(|namespace, runtime| {
        let mut appended = 0;

        for seed in seeds(4) {
            let state = tempfile::tempdir().expect("a directory");
            let file = state.path().join(RULESET_FILE);
            let scenario = read(&random_case(seed)).expect("a scenario");
            let mut rng = Rng::new(seed);

            let mut last = None;
            let mut wanted = Ruleset::default();
            let mut script = String::new();
            for round in 0..6 {
                let is_kept =
                    |object: &&AnyResource| object.kind() != Kind::GlobalNetworkPolicy || rng.percent(80);
                let mut objects = Vec::from_iter(scenario.objects.iter().filter(is_kept).cloned());
                // The form of the rules depends on the number of objects.
                objects.resize(scenario.objects.len(), objects[0].clone());
                wanted = with_blocks(ruleset(&scenario.host, &objects), round);

                last = Some(LastScript::save(state.path(), last, wanted.clone()).expect("a saved script"));
                let earlier = std::mem::replace(&mut script, fs::read_to_string(&file).expect("the script"));
                appended += usize::from(round > 0 && script.starts_with(&earlier));
            }

            for is_in_steps in [true, false] {
                namespace.nft("flush ruleset");
                let listed = runtime.block_on(async {
                    let mut kernel = Kernel::open(NFT.as_ref(), TABLE);
                    if is_in_steps {
                        assert!(steps::load(&mut kernel, &script).await.expect("the rules").len() > 4);
                    } else {
                        kernel.load(script.clone()).await.expect("the whole script");
                    }
                    kernel.list().await.expect("a listing")
                });

                assert!(diff(&listed, &wanted).is_empty(), "case {seed}, in steps: {is_in_steps}");
                assert_eq!(
                    TableSummary::of_script(&script).differences(&TableSummary::of_actual(&listed)),
                    []
                );
            }
        }
        assert!(appended >= 10, "only {appended} of 20 changes were appended");
    });
}

/// Adds two long sets. In each round, the one of addresses loses and gains members, and the one of adjacent networks gains some.
fn with_blocks(mut ruleset: Ruleset, round: u32) -> Ruleset {
    let end = LONG_SET_MEMBERS as u32 + 50 + 3 * round;
    let members = |first: u32, length: u8| {
        let net =
            |number: u32| IpNet::new_assert(Ipv4Addr::from_bits(0x3000_0000 + 256 * number).into(), length);
        (first..end).map(|number| Element::Net(net(number))).collect()
    };

    ruleset.sets.extend([
        (
            "blocked4_list_of_addresses".to_owned(),
            Set::new(SetKind::Addresses(Family::V4), members(2 * round, 32)),
        ),
        ("blocked4_list_of_nets".to_owned(), Set::new(SetKind::Nets(Family::V4), members(0, 24))),
        (MARKER.to_owned(), Set::new(SetKind::Families, Default::default())),
    ]);
    ruleset
}
