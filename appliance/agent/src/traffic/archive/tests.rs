//! Days of traffic, with restarts: what is kept, and the policy that it suggests.

use std::net::Ipv4Addr;
use std::sync::Arc;

use appliance_analysis::tracer::{PreparedPolicy, Question};
use appliance_analysis::traffic::{Decision, Key, Names, Outcome, Places, Suggestion, is_public};
use appliance_resources::packet::check::Check;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{AnyResource, Unknown};
use serde_json::{Value, json};

use super::*;

const HOUR: u32 = 60 * 60;
const DAY: u32 = 24 * HOUR;

/// The share of the archive on a small device.
const BYTES: usize = 200_000;

const CLOCK: u64 = 1_900_000_000;
const SERVER: [u8; 4] = [10, 0, 0, 100];

const ANSWERED: Counts = Counts { samples: 0, late: 0, connections: 1, answered: 1 };
const UNANSWERED: Counts = Counts { samples: 1, late: 0, connections: 0, answered: 0 };

fn row(source: impl Into<IpAddr>, port: u16) -> Row {
    let key = Key { source: source.into(), destination: SERVER.into(), protocol: 6, port };
    let decision = Arc::new(Decision::by(Outcome::WouldDeny, Check::End));
    Row {
        key,
        direction: Direction::Incoming,
        is_stranger: is_public(key.source),
        is_broadcast: false,
        decision,
        domain: None,
    }
}

fn object(kind: &str, metadata: &Value, spec: &Value) -> AnyResource {
    let object =
        json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": metadata, "spec": spec});
    AnyResource::from_value(object, Unknown::Keep).expect("an object")
}

/// Ten web servers and the database.
fn endpoints() -> Vec<AnyResource> {
    let endpoint = |last: u8| {
        let (name, role) = (format!("h{last}"), if last == SERVER[3] { "db" } else { "web" });
        let spec = json!({"node": name, "interfaceName": "eth0", "expectedIPs": [format!("10.0.0.{last}")]});
        object("HostEndpoint", &json!({"name": name, "labels": {"role": role}}), &spec)
    };
    (1..=10).chain([SERVER[3]]).map(endpoint).collect()
}

#[test]
fn policy_for_a_week_admits_all_answered_flows_and_no_scan() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("traffic.json");
    let (mut archive, _) = Archive::load(&path, BYTES, Time(CLOCK));
    let (mut needed, mut scans) = (Vec::new(), Vec::new());
    for hour in 0..7 * 24 {
        let (now, mut rows) = (hour * HOUR, Vec::new());
        rows.extend((1..=10).map(|web| row([10, 0, 0, web], 5432)));
        rows.push(row([10, 0, 5, 1], 9100));
        rows.extend((hour % 24 == 2).then(|| row([10, 0, 5, 2], 873)));
        rows.extend((hour == 5).then(|| row([203, 0, 113, 7], 5432)));
        rows.iter().for_each(|row| archive.add(now, row, ANSWERED));
        needed.extend(rows);

        // The scans find the open ports, too. One comes from the network of the backup server, each day.
        let stranger = Ipv4Addr::from_bits(0x2000_0000 + hour * 1_000);
        for scanner in [stranger].into_iter().chain((hour % 24 == 9).then_some([10, 0, 5, 66].into())) {
            for port in (20..60).chain([873, 5432, 9100]) {
                archive.add(now, &row(scanner, port), if port < 60 { UNANSWERED } else { ANSWERED });
            }
            scans.extend([23, 873, 5432, 9100].map(|port| row(scanner, port)));
        }
        (1..50).for_each(|number| {
            archive.add(now, &row(Ipv4Addr::from_bits(stranger.to_bits() + number), 23), UNANSWERED)
        });
        if hour % 24 == 23 {
            archive.save(&path, now, Time(CLOCK + u64::from(now)));
            archive = Archive::load(&path, BYTES, Time(CLOCK + u64::from(now))).0;
        }
        assert!(archive.flows.len() * FLOW_BYTES <= BYTES);
    }

    let hosts = BTreeMap::from([("h100".to_owned(), archive.observation(7 * DAY, 7 * DAY))]);
    let before = PreparedPolicy::new(endpoints(), &Default::default(), Vec::new());
    let suggestion = Suggestion::new(&Names::new(&before), &hosts, false, &Places::new(&before));
    let rules: Vec<_> = suggestion.ingress.iter().map(|suggested| &suggested.rule).collect();
    let policy = |name: &str, spec| object("GlobalNetworkPolicy", &json!({"name": name}), &spec);
    let policies = [
        policy("suggested", json!({"selector": "role == 'db'", "ingress": rules})),
        policy("out", json!({"egress": [{"action": "Allow"}]})),
    ];
    let after = PreparedPolicy::new([endpoints(), policies.into()].concat(), &Default::default(), Vec::new());
    for (rows, expected) in [(needed, Verdict::Allow), (scans, Verdict::Deny)] {
        for Row { key, .. } in rows {
            let question = Question::new(&key.source.to_string(), &format!("10.0.0.100:{}", key.port))
                .expect("a question");
            assert_eq!(
                after.answer(&question).expect("an answer").verdict,
                Some(expected),
                "{key:?}: {}",
                json!(rules)
            );
        }
    }
    assert_eq!(
        (rules.len(), &rules[0].source.selector[..], suggestion.ingress[0].connections),
        (4, "role == 'web'", 1_680)
    );
}

#[test]
fn ages_continue_after_a_restart_whatever_the_clock_says() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("traffic.json");
    for (saved, started, age) in [(CLOCK, CLOCK + 50, 150), (CLOCK, 0, 100), (0, CLOCK, 100)] {
        let mut archive = Archive { flows_max: 10, ..Archive::default() };
        archive.add(0, &row([10, 0, 0, 1], 80), ANSWERED);
        archive.save(&path, 100, Time(saved));
        let (archive, now) = Archive::load(&path, BYTES, Time(started));
        assert_eq!(archive.answered(now, &row([10, 0, 0, 1], 80)), Some(age));
    }
}

#[test]
fn damaged_file_counts_as_empty() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("traffic.json");
    for content in ["", "\0\0\0\0", "{\"observation\":{\"flows\":[{\"a\":", "[1]"] {
        std::fs::write(&path, content).expect("a file");
        assert!(Archive::load(&path, BYTES, Time(CLOCK)).0.flows.is_empty());
    }
}

#[test]
fn too_many_answered_flows_are_reported() {
    let mut archive = Archive { flows_max: 5, ..Archive::default() };
    (1..=6).for_each(|port| archive.add(0, &row([10, 0, 0, 1], port), ANSWERED));
    let observation = archive.observation(0, DAY);
    assert_eq!((observation.flows.len(), observation.incomplete), (5, true));
}

#[test]
fn clients_of_a_public_port_leave_room_for_others() {
    let mut archive = Archive { flows_max: 200, ..Archive::default() };
    (0..5_000).for_each(|now| archive.add(now, &row(Ipv4Addr::from_bits(0x2000_0000 + now), 443), ANSWERED));
    archive.add(5_000, &row([10, 0, 0, 1], 873), ANSWERED);
    let observation = archive.observation(5_000, DAY);
    assert_eq!(
        (observation.flows.iter().map(|flow| flow.answered).sum::<u64>(), observation.incomplete),
        (5_001, false)
    );
}

#[test]
fn attempts_do_not_renew_an_old_answer() {
    let mut archive = Archive { flows_max: 10, ..Archive::default() };
    archive.add(0, &row([10, 0, 0, 1], 80), ANSWERED);
    archive.add(DAY, &row([10, 0, 0, 1], 80), UNANSWERED);
    assert_eq!(archive.observation(DAY, HOUR).flows, []);
}

#[test]
fn use_of_a_rule_begins_again_when_it_changes() {
    let mut archive = Archive::default();
    archive.set_rules(0, &[(1, 10), (2, 20)].into());
    [1, 2].into_iter().for_each(|id| archive.matched(5, id, 3));
    archive.set_rules(60, &[(1, 10), (2, 21)].into());
    let usage: Vec<_> =
        archive.usage(100, None).iter().map(|rule| (rule.packets, rule.since, rule.last)).collect();
    assert_eq!(usage, [(3, 100, Some(95)), (0, 40, None)]);
}

#[test]
fn use_of_25_000_rules_outlasts_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("traffic.json");
    let mut archive = Archive::default();
    archive.set_rules(0, &(0..25_000).map(|id| (id, 10)).collect());
    archive.matched(5, 24_999, 3);

    archive.save(&path, 100, Time(CLOCK));
    let (loaded, now) = Archive::load(&path, BYTES, Time(CLOCK));

    let usage = loaded.usage(now, None);
    assert_eq!((usage.len(), usage.last().map(|rule| rule.packets)), (25_000, Some(3)));
}
