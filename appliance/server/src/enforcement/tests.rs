//! Which changes a silent host lacks, with a real history. The host `db` admits the label `role=web`.

use appliance_cluster::records::silent_hosts::{self, SilentRecord};
use appliance_cluster::records::{
    self, MemberId, MemberRecord, Other, author, record_store, reported_addresses,
};
use appliance_cluster::status::node_reports::{HostStatus, refused_keys};
use appliance_protocol::enforcement::{EnforcementQuery, LagCause};
use appliance_registry::testing::put_ban;
use appliance_resources::expiry::EARLIEST;
use appliance_resources::{EndpointState, EnforcementState, Kind, NodeReportStatus, ResourceKey};
use appliance_storage::{Command, Op};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::silence_recorder::{Recorder, State};
use super::standing::Standing;
use crate::harness::Harness;

const DB: MemberId = MemberId(2);

async fn start() -> Harness {
    let api = Harness::start_upgraded().await;
    let member = MemberRecord::new(DB, "db", OffsetDateTime::UNIX_EPOCH);
    write(&api, record_store::put(records::member_key(DB), &member).unwrap()).await;

    write(&api, object("HostEndpoint db role=db,appliance/protected=true {node: db, interfaceName: '*'}"))
        .await;
    let rule = "{action: Allow, source: {selector: role == 'web'}}";
    write(&api, object(&format!("GlobalNetworkPolicy db - {{selector: role == 'db', ingress: [{rule}]}}")))
        .await;
    fall_silent(&api).await;
    api
}

fn recorder(api: &Harness) -> Recorder {
    let (_, copied) = tokio::sync::watch::channel(Default::default());
    Recorder { cluster: api.cluster.clone(), registry: api.registry.clone(), copied }
}

/// Records that the host has gone with the current revision.
async fn fall_silent(api: &Harness) {
    let record = SilentRecord {
        id: DB,
        up_to_date: Some(revision(api)),
        since_ms: None,
        counted_from: None,
        other: Other::new(),
    };
    write(api, record_store::put(silent_hosts::key(DB), &record).unwrap()).await;
}

/// `KIND NAME LABELS SPEC` writes an object, and `KIND NAME` deletes it.
fn object(line: &str) -> Op {
    let words: Vec<&str> = line.splitn(4, ' ').collect();
    let kind = Kind::from_name(words[0]).unwrap();
    let key = ResourceKey::global(kind, words[1]).path().into();
    let [_, name, labels, spec] = words[..] else { return Op::Delete { key } };

    let labels: Value = labels.split(',').filter_map(|label| label.split_once('=')).collect();
    let spec: Value = serde_saphyr::from_str(spec).unwrap();
    let metadata = json!({"name": name, "labels": labels});
    let mut object =
        json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": metadata, "spec": spec});
    if kind == Kind::Trial {
        object["status"] = json!({"phase": "Open"});
    }
    Op::Put { key, value: object.to_string().into_bytes() }
}

fn addresses_of(node: &str) -> Op {
    record_store::put(reported_addresses::key(node), &json!({"interfaces": {"eth0": ["10.0.0.7"]}})).unwrap()
}

fn member_at(address: &str) -> Op {
    let member = MemberRecord::new(MemberId(3), "new", OffsetDateTime::UNIX_EPOCH);
    record_store::put(
        records::member_key(member.id),
        &MemberRecord { peer: vec![address.to_owned()], ..member },
    )
    .unwrap()
}

async fn write(api: &Harness, op: Op) {
    api.cluster.records.txn(author::node("n1", ""), Vec::new(), vec![op]).await.unwrap();
}

fn revision(api: &Harness) -> u64 {
    api.registry.reader().revision().0
}

async fn lags(api: &Harness, query: &str) -> bool {
    let response = api.get(&format!("/cluster/enforcement?{query}")).await.value();
    response["lagging"].as_array().unwrap().contains(&json!({"name": "db", "cause": "Silent"}))
}

#[tokio::test]
async fn silent_host_lacks_only_a_change_that_can_affect_it() {
    let api = start().await;
    let nat = |role| {
        format!(
            "NatPolicy n - {{selector: role == '{role}', from: [10.8.0.0/24], portForward: {{port: 80, toPort: 81}}}}"
        )
    };
    let trial = |name| {
        format!("Trial {name} - {{duration: 60s, delete: [{{kind: GlobalNetworkPolicy, name: {name}}}]}}")
    };

    let changes = [
        (false, object("GlobalNetworkPolicy p - {selector: role == 'web'}")),
        (true, object("GlobalNetworkPolicy p - {selector: all()}")),
        (true, object("GlobalNetworkPolicy p - {selector: role == 'web'}")),
        (false, object(&trial("p"))),
        (true, object(&trial("db"))),
        (false, object("HostEndpoint a role=mail {node: a, interfaceName: eth0}")),
        (false, addresses_of("a")),
        (true, object("HostEndpoint b role=web {node: b, interfaceName: eth0}")),
        (true, addresses_of("b")),
        (false, object("HostEndpoint b role=web,rack=1 {node: b, interfaceName: eth0}")),
        (true, object("HostEndpoint b rack=1 {node: b, interfaceName: eth0, profiles: [f]}")),
        (false, object("Profile f - {}")),
        (true, object("Profile f - {labelsToApply: {role: web}}")),
        (true, object("HostEndpoint b")),
        (false, object("GlobalNetworkSet s role=mail {nets: [192.0.2.0/24]}")),
        (true, object("GlobalNetworkSet s role=web {nets: [192.0.2.0/24]}")),
        (true, object("GlobalNetworkSet s role=web {nets: ['2001:db8::/32']}")),
        (true, object("GlobalNetworkSet blocked appliance/block=true {nets: [192.0.2.0/24]}")),
        (true, put_ban(1, "2100-01-01T00:00:00Z".parse().unwrap())),
        (false, put_ban(2, EARLIEST.into())),
        (false, object(&nat("web"))),
        (true, object(&nat("db"))),
        (false, object("Tier other - {order: 5}")),
        (true, object("Tier default - {order: 1000000, defaultAction: Pass}")),
        (false, object("FelixConfiguration node.a - {}")),
        (true, object("FelixConfiguration default - {}")),
        (false, object("Node a role=db {}")),
        (true, object("Node db role=db {}")),
        (false, member_at("10.0.0.3:2380")),
        (true, object("ClusterAccess default - {nets: [10.0.0.0/24]}")),
        (true, member_at("10.0.1.3:2380")),
        (true, object("HostEndpoint db")),
    ];
    for (row, (expected, change)) in changes.into_iter().enumerate() {
        let key = change.key().clone();
        fall_silent(&api).await;
        write(&api, change).await;

        for query in [String::new(), format!("onlySilent=true&after={}", revision(&api) - 1)] {
            assert_eq!(lags(&api, &query).await, expected, "row {row}, {key}, {query}");
        }
    }
}

#[tokio::test]
async fn undone_change_counts_for_a_wait_but_not_for_the_tick_of_another_command() {
    let api = start().await;
    write(&api, object("GlobalNetworkPolicy p - {selector: all()}")).await;
    write(&api, object("GlobalNetworkPolicy p")).await;
    write(&api, object("GlobalNetworkPolicy q - {selector: role == 'web'}")).await;

    assert!(lags(&api, "").await);
    assert!(!lags(&api, &format!("after={}", revision(&api) - 1)).await);
}

#[tokio::test]
async fn later_label_does_not_hide_a_change() {
    let api = start().await;
    write(&api, object("GlobalNetworkPolicy p - {selector: role == 'db'}")).await;
    write(&api, object("HostEndpoint db role=mail {node: db, interfaceName: '*'}")).await;

    assert!(lags(&api, &format!("revision={}", revision(&api) - 1)).await);
}

#[tokio::test]
async fn compacted_change_counts_unless_the_leader_has_found_it_harmless() {
    let api = start().await;
    let recorder = recorder(&api);

    for (role, is_checked, expected) in [("web", true, false), ("mail", false, true), ("db", true, true)] {
        fall_silent(&api).await;
        write(&api, object(&format!("GlobalNetworkPolicy {role}2 - {{selector: role == '{role}'}}"))).await;
        if is_checked {
            recorder.pass(&mut State::default()).await.unwrap();
        }
        api.raft
            .propose(Command::Compact { before: api.registry.reader().revision() }.encode())
            .await
            .unwrap();

        assert_eq!(lags(&api, "").await, expected, "{role}");
    }
}

#[tokio::test]
async fn later_policy_counts_only_if_it_can_hide_a_change() {
    for (change, expected) in [
        ("GlobalNetworkPolicy p - {selector: role == 'web'}", false),
        ("GlobalNetworkSet s role=web {nets: [192.0.2.0/24]}", true),
    ] {
        let api = start().await;
        write(&api, object(change)).await;
        write(&api, object("GlobalNetworkPolicy db")).await;

        assert_eq!(lags(&api, &format!("revision={}", revision(&api) - 1)).await, expected, "{change}");
    }
}

#[tokio::test]
async fn record_advances_to_an_active_ban_unless_the_host_lacks_more() {
    for (last_change, advances) in [("FelixConfiguration node.a - {}", true), ("HostEndpoint db", false)] {
        let api = start().await;
        let recorded = || silent_hosts::all(&api.cluster.records).unwrap()[&DB].up_to_date;
        write(&api, put_ban(1, EARLIEST.into())).await;
        let expected = if advances { Some(revision(&api)) } else { recorded() };
        write(&api, put_ban(2, "2100-01-01T00:00:00Z".parse().unwrap())).await;
        write(&api, object(last_change)).await;

        let recorder = recorder(&api);
        recorder.pass(&mut State::default()).await.unwrap();

        assert_eq!(recorded(), expected, "{last_change}");
        assert!(lags(&api, "").await);
    }
}

#[tokio::test]
async fn refused_object_takes_the_tick_only_from_the_command_that_wrote_it() {
    let api = start().await;
    let policy = json!({"refusals": [{"kind": "GlobalNetworkPolicy", "name": "p"}]});
    let endpoint =
        json!({"endpoints": [{"kind": "HostEndpoint", "name": "e", "state": EndpointState::Error}]});

    for (change, report, expected) in [
        ("GlobalNetworkPolicy p - {selector: all()}", &policy, Some(LagCause::Refuses)),
        ("GlobalNetworkPolicy q - {selector: all()}", &policy, None),
        ("HostEndpoint e - {node: db, interfaceName: eth9}", &endpoint, Some(LagCause::Refuses)),
    ] {
        let query = EnforcementQuery { after: Some(revision(&api)), ..EnforcementQuery::default() };
        write(&api, object(change)).await;

        let report: NodeReportStatus = serde_json::from_value(report.clone()).unwrap();
        let status = HostStatus {
            state: EnforcementState::Enforcing,
            revision: revision(&api),
            connected: true,
            refused: refused_keys(&report.refusals, &report.endpoints),
            ..HostStatus::default()
        };
        let hosts = vec![Standing::new("db", Some(&status), None, 0)];
        let lagging = super::decide(&api.registry, hosts, query).await.unwrap().lagging;

        assert_eq!(lagging.first().map(|host| host.cause), expected, "{change}");
    }
}

#[test]
fn revision_counts_only_for_a_host_that_enforces_it() {
    for (state, keeps_rules, cause, up_to_date) in [
        (EnforcementState::Enforcing, false, LagCause::Behind, Some(7)),
        (EnforcementState::Enforcing, true, LagCause::KeepsRules, None),
        (EnforcementState::Failed, false, LagCause::Failing, None),
        (EnforcementState::Disarmed, false, LagCause::Disarmed, None),
    ] {
        for (connected, cause) in [(true, cause), (false, LagCause::Silent)] {
            let lost_changes = keeps_rules.then(Box::default);
            let report = HostStatus { state, revision: 7, connected, lost_changes, ..HostStatus::default() };
            let standing = Standing::new("db", Some(&report), None, 0);

            assert_eq!((standing.lag.cause, standing.up_to_date), (cause, up_to_date));
        }
    }
}
