//! The history through several compactions.

use std::collections::BTreeMap;

use appliance_cluster::records::ARCHIVE;
use appliance_cluster::records::record_store::RecordStore;
use appliance_cluster::testing::upgrade;
use appliance_resources::expiry::Time;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Author, Command, Key, Op, Record, Revision};

use super::compaction::Compactor;
use super::limit::Limit;
use super::past::{History, ListError};
use crate::rng::{Rng, seed};
use crate::testing::{TestRegistry, put_ban};

const KEPT: usize = 5;

fn tiers() -> Key {
    ResourceKey::prefix(Kind::Tier, None).into()
}

/// Writes a record, and then one that is no policy. Returns the first revision and its tiers.
async fn write(store: &RecordStore, value: Vec<u8>) -> (Revision, Vec<Record>) {
    let put = async |kind| {
        let put = Op::Put { key: ResourceKey::global(kind, "a").path().into(), value: value.clone() };
        store.txn(Author { name: "ana".into(), ..Author::default() }, Vec::new(), vec![put]).await.unwrap();
        store.reader().list(&tiers()).unwrap()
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
    let local = TestRegistry::start().await;
    let (store, reader) = (&local.cluster.records, local.registry.reader());
    let history = local.registry.history();
    let (leaders, mut copies) = ([compactor(store), compactor(store)], Vec::new());
    for round in 0..20 {
        // One change needs several records.
        let mut value = vec![0; if round == 3 { 600_000 } else { 16 }];
        getrandom::fill(&mut value).unwrap();
        copies.push(write(store, value).await);
        leaders[round / 3 % 2].compact(reader.revision()).await.unwrap();
        for (revision, copy) in copies.iter().rev().take(KEPT) {
            assert!(
                history.list_at(tiers(), |_| true, *revision).await.unwrap() == *copy,
                "{round} {revision}"
            );
            assert_eq!(history.change(*revision).unwrap().unwrap().author.name, "ana");
        }
    }
    assert_eq!(history.oldest().unwrap(), copies[20 - KEPT].0);
    assert!(history.list_at(tiers(), |_| true, copies[19 - KEPT].0).await.is_err());
    // The range, and the changes of the Node among the last revisions, except for the one that is still in the store.
    assert_eq!(reader.keys(&ARCHIVE.into()).len(), KEPT + 1 + KEPT / 2, "older changes are deleted");
}

#[tokio::test]
async fn compaction_by_an_older_version_gives_no_wrong_state() {
    let local = TestRegistry::start().await;
    let (store, reader) = (&local.cluster.records, local.registry.reader());
    let history = local.registry.history();
    let leader = compactor(store);
    let (first, _) = write(store, vec![1]).await;
    leader.compact(reader.revision()).await.unwrap();
    write(store, vec![2]).await;
    store.raft().propose(Command::Compact { before: reader.revision() }.encode()).await.unwrap();
    assert!(history.list_at(tiers(), |_| true, first).await.is_err());

    let (third, copy) = write(store, vec![3]).await;
    write(store, vec![4]).await;
    leader.compact(reader.revision()).await.unwrap();
    assert!(history.list_at(tiers(), |_| true, first).await.is_err());
    assert_eq!(history.list_at(tiers(), |_| true, third).await.unwrap(), copy);
}

/// One index sees each revision, one misses some compactions, and one is new for each read.
#[tokio::test]
async fn each_kept_revision_equals_its_copy_whatever_the_index_has_read() {
    let local = TestRegistry::start().await;
    let (store, reader) = (&local.cluster.records, local.registry.reader());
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
        copies.extend([reader.list(&tiers()).unwrap()]);
        if rng.percent(10) {
            let before = Revision(reader.revision().0.saturating_sub(rng.below(20)));
            leader.compact(before.max(reader.compacted())).await.unwrap();
        }
        let new = History::new(reader.clone());
        for history in [&leader.history, &new].into_iter().chain(rng.percent(10).then_some(&rarely_used)) {
            let revision = **rng.choose(&Vec::from_iter(copies.keys().rev().take(120)));
            let expected = Some(&copies[&revision]).filter(|_| revision.next() >= history.oldest().unwrap());
            assert_eq!(
                history.list_at(tiers(), |_| true, revision).await.ok().as_ref(),
                expected,
                "{revision}"
            );
        }
    }
    assert!(rarely_used.oldest().unwrap() > Revision::FIRST, "some revisions were removed");
}

#[tokio::test]
async fn damaged_change_in_the_archive_gives_no_wrong_state() {
    let local = TestRegistry::start().await;
    let (store, reader) = (&local.cluster.records, local.registry.reader());
    let (first, _) = write(store, vec![1]).await;
    let (second, copy) = write(store, vec![2]).await;
    let leader = compactor(store);
    leader.compact(reader.revision()).await.unwrap();
    let damage = Op::Put { key: format!("{ARCHIVE}changes/{:020}/0000", second.0).into(), value: vec![0] };
    store.txn(Author::default(), Vec::new(), vec![damage]).await.unwrap();
    for history in [&leader.history, &History::new(reader.clone())] {
        let error = history.list_at(tiers(), |_| true, first).await.unwrap_err().to_string();
        assert!(error.ends_with(&format!("it begins at revision {second}")), "{error}");
        assert_eq!(history.list_at(tiers(), |_| true, second).await.unwrap(), copy);
    }
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    getrandom::fill(&mut value).unwrap();
    value
}

async fn put(store: &RecordStore, kind: Kind, name: &str, value: &[u8]) -> Revision {
    let put = Op::Put { key: ResourceKey::global(kind, name).path().into(), value: value.to_vec() };
    store.txn(Author::default(), Vec::new(), vec![put]).await.unwrap();
    store.reader().revision()
}

/// The value of an object at a revision, or the error.
async fn value_at(history: &History, kind: Kind, name: &str, revision: Revision) -> Result<Vec<u8>, String> {
    let key = Key::from(ResourceKey::global(kind, name).path());
    let records = history.list_at(key.clone(), move |other| *other == key, revision).await;
    records.map(|records| records[0].value.to_vec()).map_err(|error| error.to_string())
}

/// Some versions are small, some wholly new, and some deleted. Only a few changes stay.
#[tokio::test]
async fn large_object_has_its_old_value_or_an_error_that_names_a_revision_with_one() {
    let local = TestRegistry::start_upgraded().await;
    let (store, reader) = (&local.cluster.records, local.registry.reader());
    let leader = Compactor { kept: 25, ..compactor(store) };
    let (mut rng, mut value, mut copies, mut removed) = (Rng::new(seed()), noise(100), BTreeMap::new(), 0);
    for _ in 0..200 {
        match rng.below(25) {
            0 => value = noise(100),
            1 => drop(
                store
                    .txn(
                        Author::default(),
                        Vec::new(),
                        vec![Op::Delete { key: format!("{}a", tiers()).into() }],
                    )
                    .await,
            ),
            choice if choice == 2 || value.len() < 20_000 => value = noise(20_000),
            _ => value[rng.below(20_000) as usize] ^= 1,
        }
        copies.extend([reader.list(&tiers()).unwrap()]);
        put(store, Kind::Tier, "a", &value).await;
        copies.extend([reader.list(&tiers()).unwrap()]);
        if !rng.percent(10) {
            continue;
        }
        leader.compact(Revision(reader.revision().0 - rng.below(5)).max(reader.compacted())).await.unwrap();
        for history in [&leader.history, &History::new(reader.clone())] {
            for (revision, copy) in &copies {
                match history.list_at(tiers(), |_| true, *revision).await {
                    Ok(records) => assert!(records == *copy, "{revision}"),
                    Err(ListError::Removed { oldest, .. } | ListError::TooOld { oldest, .. }) => {
                        assert!(
                            *revision < oldest && copies.range(oldest..).count() >= 25,
                            "{revision} {oldest}"
                        );
                        removed += 1;
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        }
    }
    assert!(removed > 0);
}

#[tokio::test]
async fn archive_grows_with_the_change_and_not_with_the_object() {
    let local = TestRegistry::start_upgraded().await;
    let (store, reader, history) =
        (&local.cluster.records, local.registry.reader(), local.registry.history());
    let (mut value, mut versions) = (noise(100_000), Vec::new());
    for number in 0..50 {
        value[number * 1_000] ^= 1;
        versions.push((put(store, Kind::GlobalNetworkSet, "block", &value).await, value.clone()));
        Compactor { kept: 100, ..compactor(store) }.compact(reader.revision()).await.unwrap();
    }
    assert!(reader.bytes(&ARCHIVE.into()) < 50 * 1_000, "{}", reader.bytes(&ARCHIVE.into()));
    for (revision, value) in versions {
        assert!(value_at(history, Kind::GlobalNetworkSet, "block", revision).await == Ok(value.clone()));
        assert!(
            *history.change(revision).unwrap().unwrap().events[0].after.as_ref().unwrap().value == *value
        );
    }
}

/// The limit is written directly, because the API accepts none that is so small.
#[tokio::test]
async fn limit_removes_large_versions_and_keeps_small_changes() {
    let local = TestRegistry::start_upgraded().await;
    let (store, history) = (&local.cluster.records, local.registry.history());
    let leader = Compactor { kept: 1_000, ..compactor(store) };
    let first = put(store, Kind::GlobalNetworkSet, "a", b"small").await;
    put(store, Kind::GlobalNetworkSet, "ab", &noise(100_000)).await;
    let node = put(store, Kind::Node, "a", b"small").await;
    put(store, Kind::GlobalNetworkSet, "a", b"changed").await;
    put(store, Kind::SafetySettings, "default", br#"{"spec": {"historyLimitMiB": 1}}"#).await;
    let mut versions = Vec::new();
    for _ in 0..40 {
        let value = noise(100_000);
        versions.push((put(store, Kind::GlobalNetworkSet, "ab", &value).await, value));
        for _ in 0..3 {
            leader.compact_if_due(false, time::OffsetDateTime::now_utc()).await.unwrap();
        }
        assert!(history.usage().unwrap().bytes <= 1024 * 1024);
    }
    assert_eq!(value_at(history, Kind::GlobalNetworkSet, "a", node).await, Ok(b"small".to_vec()));
    assert!(history.change(node).unwrap().is_some(), "a change that is no policy stays too");
    let usage = history.usage().unwrap();
    assert!(usage.oldest_revision <= first.0 && usage.complete_revision < versions[36].0.0, "{usage:?}");
    for (revision, value) in versions {
        let found = value_at(history, Kind::GlobalNetworkSet, "ab", revision).await;
        match revision.0 + 1 >= usage.complete_revision {
            true => assert!(found == Ok(value)),
            false => assert!(
                found == Ok(value) || found.unwrap_err().contains("does not have GlobalNetworkSet(ab)")
            ),
        }
    }
    let error = value_at(history, Kind::GlobalNetworkSet, "ab", node).await.unwrap_err();
    assert!(
        error.contains(&format!("large objects from revision {} on", usage.complete_revision - 1)),
        "{error}"
    );
    let before = store.reader().revision();
    leader.compact_if_due(true, time::OffsetDateTime::now_utc()).await.unwrap();
    assert_eq!(store.reader().revision(), before, "a history within its limit causes no writes");
}

#[tokio::test]
async fn history_from_before_the_upgrade_counts_only_for_a_limit_that_is_set() {
    let local = TestRegistry::start().await;
    let (store, reader) = (&local.cluster.records, local.registry.reader());
    for _ in 0..3 {
        put(store, Kind::GlobalNetworkSet, "block", &noise(600_000)).await;
    }
    upgrade(&local.cluster).await;
    let limit = Limit::read(reader).unwrap();
    assert!(reader.history_bytes(limit.since) < 1_000 && reader.history_bytes(Revision::ZERO) > 1_200_000);

    put(store, Kind::SafetySettings, "default", br#"{"spec": {"historyLimitMiB": 1}}"#).await;
    compactor(store).compact_if_due(false, time::OffsetDateTime::now_utc()).await.unwrap();
    assert!(reader.compacted() > Revision::ZERO);
}

#[tokio::test]
async fn bans_have_a_bounded_history_and_push_nothing_out() {
    let local = TestRegistry::start_upgraded().await;
    let (store, reader, history) =
        (&local.cluster.records, local.registry.reader(), local.registry.history());
    let (leader, sets) = (compactor(store), Key::from(ResourceKey::prefix(Kind::GlobalNetworkSet, None)));
    let (edit, copy) = write(store, vec![1]).await;
    for number in 0..40 {
        store.txn(Author::default(), Vec::new(), vec![put_ban(number, Time(0))]).await.unwrap();
        leader.compact(reader.revision()).await.unwrap();
    }
    assert_eq!(history.list_at(tiers(), |_| true, edit).await.unwrap(), copy);
    assert_eq!(history.list_at(sets.clone(), |_| true, edit).await.unwrap(), []);
    assert!(history.change(edit.next()).unwrap().is_some(), "the change of the Node stays too");
    assert_eq!(history.revisions_of(vec![sets], |_| true).await.unwrap().len(), KEPT);
}
