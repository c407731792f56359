//! The history through several compactions.

use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Command, Op};

use super::compaction::Compactor;
use super::*;
use crate::api::harness::Harness;
use crate::members::record_store::RecordStore;
use crate::members::records::ARCHIVE;

const KEPT: usize = 5;

fn tiers() -> [Key; 1] {
    [ResourceKey::prefix(Kind::Tier, None).into()]
}

/// Writes a record, and then one that is no policy. Returns the first revision and its tiers.
async fn write(store: &RecordStore, value: Vec<u8>) -> (Revision, Vec<Record>) {
    let put = async |kind| {
        let put = Op::Put { key: ResourceKey::global(kind, "a").path().into(), value: value.clone() };
        store.txn(Author { name: "ana".into(), ..Author::default() }, Vec::new(), vec![put]).await.unwrap();
        store.reader().list_several(&tiers()).unwrap()
    };
    [put(Kind::Tier).await, put(Kind::Node).await][0].clone()
}

fn compactor(store: &RecordStore) -> Compactor {
    Compactor::new(store.clone(), "n1".to_owned(), KEPT)
}

#[tokio::test]
async fn newest_changes_of_policy_stay_under_changing_leaders() {
    let api = Harness::start().await;
    let (store, reader) = (&api.cluster.records, api.registry.reader());
    let (mut leaders, mut copies) = ([compactor(store), compactor(store)], Vec::new());
    for round in 0..20 {
        // One change needs several records.
        let mut value = vec![0; if round == 3 { 600_000 } else { 16 }];
        getrandom::fill(&mut value).unwrap();
        copies.push(write(store, value).await);
        leaders[round / 3 % 2].compact(reader.revision()).await.unwrap();
        for (revision, copy) in copies.iter().rev().take(KEPT) {
            assert!(list_at(reader, &tiers(), *revision).await.unwrap() == *copy, "{round} {revision}");
            assert_eq!(change(reader, *revision).unwrap().unwrap().author.name, "ana");
        }
    }
    assert_eq!(oldest(reader).unwrap(), copies[20 - KEPT].0);
    assert!(list_at(reader, &tiers(), copies[19 - KEPT].0).await.is_err());
    assert_eq!(reader.keys(&ARCHIVE.into()).len(), KEPT + 1, "older changes are deleted");
}

#[tokio::test]
async fn compaction_by_an_older_version_gives_no_wrong_state() {
    let api = Harness::start().await;
    let (store, reader) = (&api.cluster.records, api.registry.reader());
    let mut leader = compactor(store);
    let (first, _) = write(store, vec![1]).await;
    leader.compact(reader.revision()).await.unwrap();
    write(store, vec![2]).await;
    store.raft().propose(Command::Compact { before: reader.revision() }.encode()).await.unwrap();
    assert!(list_at(reader, &tiers(), first).await.is_err());

    let (third, copy) = write(store, vec![3]).await;
    write(store, vec![4]).await;
    leader.compact(reader.revision()).await.unwrap();
    assert!(list_at(reader, &tiers(), first).await.is_err());
    assert_eq!(list_at(reader, &tiers(), third).await.unwrap(), copy);
}
