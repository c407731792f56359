//! Tests of the reports that a leader keeps.

use super::*;
use crate::testing::TestMember;

#[tokio::test]
async fn new_term_begins_without_the_reports_of_an_earlier_one() {
    let (local, directory) = (TestMember::start().await, tempfile::tempdir().expect("a directory"));
    let member = MemberRecord::new(MemberId(7), "n7", OffsetDateTime::UNIX_EPOCH);
    let put = record_store::put(records::member_key(member.id), &member).expect("encodes");
    local.cluster.records.txn(author::node("n1", "test"), Vec::new(), vec![put]).await.expect("written");
    let reports = NodeReports::new(directory.path(), MemberId(1));
    let (received, receiver) = mpsc::channel(1);
    let roles = watch::Sender::new(Roles::default());
    let peers = watch::Sender::new(Peers::default());
    let records = local.cluster.records.reader().clone();
    tokio::spawn(reports.clone().run(receiver, records, peers.subscribe(), roles.subscribe()));
    let lead = |term| roles.send_replace(Roles { leader: Some(1), term, ..Roles::default() });
    let wait_for = async |nodes: &[u64]| {
        for _ in 0..12_000 {
            if reports.hosts().keys().map(|id| id.0).eq(nodes.iter().copied()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("the reports are from {:?}", reports.hosts());
    };
    lead(2);
    let status = serde_json::to_vec(&NodeReportStatus::default()).expect("encodes");
    received.send(ReceivedReport { node: 7, report: Some(status) }).await.expect("received");
    wait_for(&[7]).await;
    lead(3);
    wait_for(&[]).await;
}

#[tokio::test]
async fn batch_can_have_large_reports_and_several_of_one_node() {
    let (local, directory) = (TestMember::start().await, tempfile::tempdir().expect("a directory"));
    let (store, nodes) = (&local.cluster.records, 2..6);
    let members =
        nodes.clone().map(|id| MemberRecord::new(MemberId(id), format!("n{id}"), OffsetDateTime::UNIX_EPOCH));
    let puts =
        members.map(|member| record_store::put(records::member_key(member.id), &member).expect("encodes"));
    store.txn(author::node("n1", "test"), Vec::new(), puts.collect()).await.expect("written");
    let reports = NodeReports::new(directory.path(), MemberId(1));
    let objects = reports.reader(store.reader()).expect("a store");
    let report = |node, revision| {
        let status =
            NodeReportStatus { revision, message: "x".repeat(450_000), ..NodeReportStatus::default() };
        ReceivedReport { node, report: Some(serde_json::to_vec(&status).expect("encodes")) }
    };
    let batch = nodes.flat_map(|node| [report(node, 1), report(node, 2)]).collect();
    reports.receive(batch, store.reader()).expect("received");
    assert_eq!(objects.records(), 4);
}

#[tokio::test]
async fn report_gets_its_object_when_the_record_of_its_node_arrives() {
    let (local, directory) = (TestMember::start().await, tempfile::tempdir().expect("a directory"));
    let records = local.cluster.records.reader().clone();
    let reports = NodeReports::new(directory.path(), MemberId(1));
    let status = serde_json::to_vec(&NodeReportStatus::default()).expect("encodes");
    let report = ReceivedReport { node: 7, report: Some(status) };
    let names = || -> Vec<String> {
        let objects = reports.reader(&records).expect("a store");
        let (_, found) =
            objects.list(&Key::from(ResourceKey::global(Kind::NodeReport, "").path())).expect("the objects");
        found.iter().map(|report| records::id_of(&report.key).unwrap_or_default().to_owned()).collect()
    };
    reports.receive(vec![report], &records).expect("received");
    assert!(names().is_empty());

    let member = MemberRecord::new(MemberId(7), "n7", OffsetDateTime::UNIX_EPOCH);
    let put = record_store::put(records::member_key(member.id), &member).expect("encodes");
    local.cluster.records.txn(author::node("n1", "test"), Vec::new(), vec![put]).await.expect("written");
    reports.write_missing(&records).expect("written");

    assert_eq!(names(), ["n7"]);
}
