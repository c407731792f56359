//! The history through several compactions.

use std::collections::BTreeMap;

use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Author, Command, Key, Op, Record, Revision};

use super::compaction::Compactor;
use super::past::History;
use crate::api::harness::Harness;
use crate::members::record_store::RecordStore;
use crate::members::records::ARCHIVE;
use crate::rng::{Rng, seed};

const KEPT: usize = 5;

fn tiers() -> Vec<Key> {
    vec![ResourceKey::prefix(Kind::Tier, None).into()]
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
    Compactor {
        store: store.clone(),
        history: History::new(store.reader().clone()),
        node_name: "n1".to_owned(),
        kept: KEPT,
    }
}

#[tokio::test]
async fn newest_changes_of_policy_stay_under_changing_leaders() {
    let api = Harness::start().await;
    let (store, reader) = (&api.cluster.records, api.registry.reader());
    let history = api.registry.history();
    let (leaders, mut copies) = ([compactor(store), compactor(store)], Vec::new());
    for round in 0..20 {
        // One change needs several records.
        let mut value = vec![0; if round == 3 { 600_000 } else { 16 }];
        getrandom::fill(&mut value).unwrap();
        copies.push(write(store, value).await);
        leaders[round / 3 % 2].compact(reader.revision()).await.unwrap();
        for (revision, copy) in copies.iter().rev().take(KEPT) {
            assert!(history.list_at(tiers(), *revision).await.unwrap() == *copy, "{round} {revision}");
            assert_eq!(history.change(*revision).unwrap().unwrap().author.name, "ana");
        }
    }
    assert_eq!(history.oldest().unwrap(), copies[20 - KEPT].0);
    assert!(history.list_at(tiers(), copies[19 - KEPT].0).await.is_err());
    assert_eq!(reader.keys(&ARCHIVE.into()).len(), KEPT + 1, "older changes are deleted");
}

#[tokio::test]
async fn compaction_by_an_older_version_gives_no_wrong_state() {
    let api = Harness::start().await;
    let (store, reader) = (&api.cluster.records, api.registry.reader());
    let history = api.registry.history();
    let leader = compactor(store);
    let (first, _) = write(store, vec![1]).await;
    leader.compact(reader.revision()).await.unwrap();
    write(store, vec![2]).await;
    store.raft().propose(Command::Compact { before: reader.revision() }.encode()).await.unwrap();
    assert!(history.list_at(tiers(), first).await.is_err());

    let (third, copy) = write(store, vec![3]).await;
    write(store, vec![4]).await;
    leader.compact(reader.revision()).await.unwrap();
    assert!(history.list_at(tiers(), first).await.is_err());
    assert_eq!(history.list_at(tiers(), third).await.unwrap(), copy);
}

/// One index sees each revision, one misses some compactions, and one is new for each read.
#[tokio::test]
async fn each_kept_revision_equals_its_copy_whatever_the_index_has_read() {
    let api = Harness::start().await;
    let (store, reader) = (&api.cluster.records, api.registry.reader());
    let leader = Compactor { kept: 40, ..compactor(store) };
    let (mut rng, rarely_used, mut copies) =
        (Rng::new(seed()), History::new(reader.clone()), BTreeMap::new());
    for round in 0..300u16 {
        let mut operation = |name: &str| {
            let key = ResourceKey::global(*rng.choose(&[Kind::Tier, Kind::Node]), name).path().into();
            if rng.percent(30) {
                Op::Delete { key }
            } else {
                Op::Put { key, value: round.to_be_bytes().into() }
            }
        };
        let mut operations = Vec::from(["a", "ab", "b", "c"].map(&mut operation));
        operations.retain(|_| rng.percent(35));
        store.txn(Author::default(), Vec::new(), operations).await.unwrap();
        copies.extend([reader.list_several(&tiers()).unwrap()]);
        if rng.percent(10) {
            let before = Revision(reader.revision().0.saturating_sub(rng.below(20)));
            leader.compact(before.max(reader.compacted())).await.unwrap();
        }
        let new = History::new(reader.clone());
        for history in [&leader.history, &new].into_iter().chain(rng.percent(10).then_some(&rarely_used)) {
            let revision = **rng.choose(&Vec::from_iter(copies.keys().rev().take(120)));
            let expected = Some(&copies[&revision]).filter(|_| revision.next() >= history.oldest().unwrap());
            assert_eq!(history.list_at(tiers(), revision).await.ok().as_ref(), expected, "{revision}");
        }
    }
    assert!(rarely_used.oldest().unwrap() > Revision::FIRST, "some revisions were removed");
}

#[tokio::test]
async fn damaged_change_in_the_archive_gives_no_wrong_state() {
    let api = Harness::start().await;
    let (store, reader) = (&api.cluster.records, api.registry.reader());
    let (first, _) = write(store, vec![1]).await;
    let (second, copy) = write(store, vec![2]).await;
    let leader = compactor(store);
    leader.compact(reader.revision()).await.unwrap();
    let damage = Op::Put { key: format!("{ARCHIVE}changes/{:020}/0000", second.0).into(), value: vec![0] };
    store.txn(Author::default(), Vec::new(), vec![damage]).await.unwrap();
    for history in [&leader.history, &History::new(reader.clone())] {
        let error = history.list_at(tiers(), first).await.unwrap_err().to_string();
        assert!(error.ends_with(&format!("it begins at revision {second}")), "{error}");
        assert_eq!(history.list_at(tiers(), second).await.unwrap(), copy);
    }
}
