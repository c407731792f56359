//! Writes that are too large for one command, through the pipeline.

use std::time::Instant;

use appliance_cluster::records::{ARCHIVE, UPLOADS, author};
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Author, Compare, Key, Op, Record, RequestId, Revision};

use super::plan::{Purpose, Refused, WritePlan};
use super::{Outcome, Write};
use crate::error::ApiError;
use crate::history::compaction::Compactor;
use crate::rng::Rng;
use crate::testing::TestRegistry;
use crate::upload::{ABANDONED_AFTER, Cleanup};

const MIB: usize = 1024 * 1024;

fn sets() -> Key {
    ResourceKey::prefix(Kind::GlobalNetworkSet, None).into()
}

fn key(number: usize) -> Key {
    ResourceKey::global(Kind::GlobalNetworkSet, format!("list-a.{number:02}")).path().into()
}

/// Values of 1 MiB that compress well. 17 of them exceed the limit of a command before compression.
fn uniform(count: usize, byte: u8) -> Vec<Vec<u8>> {
    vec![vec![byte; MIB]; count]
}

/// Values that exceed the limit of a command only after compression.
fn incompressible() -> Vec<Vec<u8>> {
    let mut rng = Rng::new(1);
    vec![(0..MIB).map(|_| rng.below(256) as u8).collect(); 6]
}

fn plan(node: &TestRegistry, values: &[Vec<u8>]) -> WritePlan {
    let mut plan = WritePlan::new(Purpose::Transaction);
    for (number, value) in values.iter().enumerate() {
        let stored = node.registry.reader().get(&key(number)).unwrap();
        let equals = stored.map_or(Revision::ZERO, |record| record.mod_revision);
        plan.compare.push(Compare::ModRevision { key: key(number), equals });
        plan.ops.push(Op::Put { key: key(number), value: value.clone() });
    }
    plan
}

async fn run(
    node: &TestRegistry,
    request: u8,
    plan: impl FnMut() -> Result<(WritePlan, ()), Refused>,
) -> Result<Revision, ApiError> {
    let author = Author { request: Some(RequestId([request; 16])), ..author::node("n1", "list") };
    match Write::by_node(&node.registry, author).run(None, false, plan).await.map_err(Refused::into_first)? {
        Outcome::Committed { revision, .. } => Ok(revision),
        Outcome::Unstored { .. } => panic!("nothing was written"),
    }
}

async fn write(node: &TestRegistry, request: u8, values: &[Vec<u8>]) -> Result<Revision, ApiError> {
    run(node, request, || Ok((plan(node, values), ()))).await
}

/// Drops a write after its first part, as a crash or a disconnected client does.
async fn abandon(node: &TestRegistry, request: u8, values: &[Vec<u8>]) {
    let mut uploads = node.registry.reader().watch_from_now(UPLOADS.into());
    tokio::select! {
        biased;
        () = uploads.changed() => {}
        result = write(node, request, values) => panic!("the write has ended: {result:?}"),
    }
}

fn stored(node: &TestRegistry) -> Vec<Record> {
    node.registry.reader().list(&sets()).unwrap().1
}

fn has_uploads(node: &TestRegistry) -> bool {
    node.registry.reader().has_any(&UPLOADS.into())
}

#[track_caller]
fn assert_written(records: &[Record], values: &[Vec<u8>], revision: Revision) {
    assert!(records.iter().map(|record| &*record.value).eq(values.iter().map(Vec::as_slice)));
    assert!(records.iter().all(|record| record.mod_revision == revision));
}

#[tokio::test]
async fn large_write_is_one_revision_for_watchers_and_the_history() {
    for values in [uniform(17, 1), incompressible()] {
        let node = TestRegistry::start_upgraded().await;
        let mut watcher = node.registry.reader().watch_from_now(sets());
        let revision = write(&node, 1, &values).await.unwrap();
        assert_written(&stored(&node), &values, revision);
        assert_eq!(watcher.next().await.unwrap().len(), values.len());
        let outline = node.registry.history().outline(revision).unwrap().unwrap();
        assert_eq!((outline.changes.len(), outline.author.reason.as_str()), (values.len(), "list"));
        assert!(!has_uploads(&node));
    }
}

#[tokio::test]
async fn write_that_fits_is_not_uploaded() {
    let node = TestRegistry::start_upgraded().await;
    let next = node.registry.reader().revision().next();
    assert_eq!(write(&node, 1, &uniform(15, 1)).await, Ok(next));
    assert_eq!(node.registry.reader().revision(), next);
}

#[tokio::test]
async fn small_change_is_stored_as_deltas_and_the_archive_has_the_old_values() {
    let node = TestRegistry::start_upgraded().await;
    let (reader, history) = (node.registry.reader(), node.registry.history());
    let old = [incompressible(), uniform(11, 1)].concat();
    let created = write(&node, 1, &old).await.unwrap();
    let mut new = old.clone();
    for value in &mut new {
        value.push(2);
    }
    let since = reader.revision().next();
    let changed = write(&node, 2, &new).await.unwrap();
    assert!(reader.history_bytes(since) < 20_000);

    let store = node.cluster.records.clone();
    let compactor = Compactor { store, history: history.clone(), node_name: "n1".to_owned(), kept: 100 };
    compactor.compact(reader.revision()).await.unwrap();
    assert!(reader.compacted() > changed);
    assert!(reader.bytes(&ARCHIVE.into()) < 20_000, "the archive has no uploads");
    assert_written(&history.list_at(sets(), |_| true, created).await.unwrap(), &old, created);
    assert_written(&stored(&node), &new, changed);
}

#[tokio::test]
async fn retry_does_not_undo_a_later_write() {
    let node = TestRegistry::start_upgraded().await;
    let first = write(&node, 1, &uniform(17, 1)).await.unwrap();
    write(&node, 2, &uniform(1, 2)).await.unwrap();
    let before = stored(&node);
    assert_eq!(write(&node, 1, &uniform(17, 1)).await, Ok(first));
    assert!(stored(&node) == before);
    assert!(!has_uploads(&node));
}

#[tokio::test]
async fn conflict_and_then_a_refusal_change_nothing() {
    let node = TestRegistry::start_upgraded().await;
    let mut outdated = Some(plan(&node, &uniform(17, 1)));
    let other = write(&node, 1, &uniform(1, 2)).await.unwrap();
    let refusal = ApiError::new(403, None, "the second plan is refused");
    let next_plan = || match outdated.take() {
        Some(plan) => Ok((plan, ())),
        None => Err(refusal.clone().into()),
    };
    assert_eq!(run(&node, 2, next_plan).await.unwrap_err(), refusal);
    assert_written(&stored(&node), &uniform(1, 2), other);
    assert!(!has_uploads(&node));
}

#[tokio::test]
async fn abandoned_upload_changes_nothing_allows_a_retry_and_is_deleted() {
    let node = TestRegistry::start_upgraded().await;
    let values = incompressible();
    abandon(&node, 1, &values).await;
    assert!(stored(&node).is_empty());
    let revision = write(&node, 1, &values).await.unwrap();

    let (mut cleanup, start) = (Cleanup::default(), Instant::now());
    for now in [start, start + ABANDONED_AFTER / 2, start + ABANDONED_AFTER] {
        assert!(has_uploads(&node));
        cleanup.delete_abandoned(&node.cluster.records, "n1", now).await.unwrap();
    }
    assert!(!has_uploads(&node));
    assert_written(&stored(&node), &values, revision);
}

#[tokio::test]
async fn write_above_the_limit_is_refused_without_an_upload() {
    let node = TestRegistry::start().await;
    let before = node.registry.reader().revision();

    let error = write(&node, 1, &uniform(64, 1)).await.unwrap_err();
    assert_eq!(error.status().code, 413);
    assert!(error.to_string().contains(&format!("limit is {} bytes", 64 * MIB)), "{error}");
    assert_eq!(node.registry.reader().revision(), before);
}

/// The result of a dry run, which must be that of the real write.
async fn dry_run_and_write(node: &TestRegistry, plan: impl Fn() -> WritePlan) -> Result<(), String> {
    let write = Write::by_node(&node.registry, author::node("n1", "list"));

    let mut results = Vec::new();
    for dry_run in [true, false] {
        let result = write.run(None, dry_run, || Ok((plan(), ()))).await;
        results.push(result.map(drop).map_err(|refused| refused.into_first().to_string()));
    }
    assert_eq!(results[0], results[1]);
    results.remove(0)
}

#[tokio::test]
async fn dry_run_has_the_size_limits_of_the_real_write() {
    let node = TestRegistry::start_upgraded().await;
    let depending_on = |objects: usize| {
        let mut plan = WritePlan::new(Purpose::Transaction);
        plan.compare.extend((1..=objects).map(|number| Compare::Absent { key: key(number) }));
        plan.ops.push(Op::Put { key: key(0), value: vec![1] });
        plan
    };

    assert_eq!(dry_run_and_write(&node, || depending_on(30_000)).await, Ok(()));
    let too_many = dry_run_and_write(&node, || depending_on(30_001)).await.unwrap_err();
    assert!(too_many.contains("30001 rules and other objects, and the limit is 30000"), "{too_many}");

    let too_large = dry_run_and_write(&node, || plan(&node, &uniform(64, 1))).await.unwrap_err();
    assert!(too_large.contains("limit is 67108864 bytes for all objects"), "{too_large}");
}
