//! Large values: whatever the checks accept can be stored and read again, and the history grows with what has changed.

use std::collections::BTreeMap;

use appliance_storage::{
    BULK_BYTES_MAX, COMMAND_BYTES_MAX, ClusterId, Command, Compare, DELTAS_MAX, Delta, Edit, KEY_BYTES_MAX,
    Key, LARGE_VALUE_BYTES, NewCluster, Op, Outcome, REPLIES_BYTES_MAX, Reader, Revision, Store,
    UPLOAD_BYTES_MAX, VALUE_BYTES_MAX, read_contents, write_new_cluster,
};
use proptest::{prelude::*, sample::Index, test_runner::RngSeed};

use crate::support::{Fixture, author, delete, options, put, put_command, restore};

const MIB: usize = 1024 * 1024;

/// Bytes that cannot be compressed.
fn noise(bytes: usize, seed: u64) -> Vec<u8> {
    let mut state = seed | 1;
    let mut value = Vec::with_capacity(bytes + 8);
    while value.len() < bytes {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        value.extend((state ^ (state >> 29)).to_le_bytes());
    }
    value.truncate(bytes);
    value
}

fn write(request: Option<u128>, edit: Edit) -> Command {
    Command::Write { author: author(request), compare: Vec::new(), then: vec![edit], otherwise: Vec::new() }
}

/// Writes a value as a delta if there is one.
fn rewrite(reader: &Reader, key: &str, value: &[u8]) -> Command {
    let patch = reader.get(&key.into()).unwrap().and_then(|base| {
        Some(Edit::Patch {
            key: key.into(),
            base: base.mod_revision,
            delta: Delta::between(&base.value, value)?,
        })
    });
    write(None, patch.unwrap_or_else(|| Edit::Op(put(key, value))))
}

fn value_of(fixture: &Fixture, key: &str) -> Option<Vec<u8>> {
    fixture.reader().get(&key.into()).unwrap().map(|record| record.value.to_vec())
}

/// A store that has received a snapshot of this one, as a new replica does.
fn copy_of(fixture: &Fixture) -> Fixture {
    let mut copy = Fixture::new();
    restore(copy.store(), &fixture.snapshot_bytes()).unwrap();
    copy.index = fixture.index;
    copy
}

/// Applies a command as the log delivers it, and once more as a retry.
#[track_caller]
fn commit(fixture: &mut Fixture, command: &Command) {
    let decoded = Command::decode(&command.encode()).unwrap();
    for _ in 0..2 {
        let outcome = Outcome::decode(&fixture.apply(decoded.clone()).encode()).unwrap();
        assert!(matches!(outcome, Outcome::Succeeded { .. } | Outcome::AlreadyAnswered), "refused");
    }
}

/// Takes a value that a command has written through everything that a store does with it.
fn check_life_of_value(command: &Command, key: &str, value: &[u8]) {
    let mut fixture = Fixture::new();
    commit(&mut fixture, command);
    fixture.store().export().unwrap();
    fixture.reopen();
    assert!(fixture.store().repair().is_none() && value_of(&fixture, key).as_deref() == Some(value));

    let mut changed = value[..value.len().min(VALUE_BYTES_MAX)].to_vec();
    changed[0] ^= 1;
    let change = rewrite(&fixture.reader(), key, &changed);
    assert_eq!(Command::check_new(&change.encode()), Ok(()));
    commit(&mut copy_of(&fixture), &write(Some(2), Edit::Op(delete(key))));
    assert!(matches!(fixture.apply(change), Outcome::Succeeded { .. }));

    let mut copy = copy_of(&fixture);
    assert!(value_of(&copy, key) == Some(changed));
    assert!(*copy.reader().version(&key.into(), Revision(2)).unwrap().unwrap().value == *value);
    commit(
        &mut copy,
        &Command::Bulk { author: author(Some(3)), compare: Vec::new(), ops: vec![delete(key)] },
    );
    copy.reopen();
    assert!(copy.store().repair().is_none() && value_of(&copy, key).is_none());
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), max_shrink_iters: 0, ..ProptestConfig::with_cases(1) })]

    #[test]
    fn accepted_command_can_be_stored_read_copied_changed_and_deleted(distance in 1usize..64, seed: u64) {
        let key = "k".repeat(KEY_BYTES_MAX);
        let mut accepted = [0; 3];
        // The size of a row is one of them, and 4 MiB is what older versions can read.
        for limit in [6 * 1024, LARGE_VALUE_BYTES, COMMAND_BYTES_MAX, REPLIES_BYTES_MAX, 4 * MIB, VALUE_BYTES_MAX] {
            for bytes in [limit - 2 * KEY_BYTES_MAX - distance, limit, limit + distance] {
                let (author, compare) = (author(Some(1)), Vec::new());
                let (noise, zeros) = (noise(bytes, seed), vec![0; bytes]);
                let txn = Command::Txn { author: author.clone(), compare, then: vec![put(&key, &*noise)], otherwise: Vec::new() };
                let bulk = Command::Bulk { author, compare: Vec::new(), ops: vec![put(&key, &*zeros)] };
                let write = write(Some(1), Edit::Op(put(&key, &*noise)));
                let commands = [(txn, &noise), (bulk, &zeros), (write, &noise)];
                // Below the limit, the older commands have their turn.
                let tried = if bytes < limit { 0..2 } else { 0..3 };
                for number in tried {
                    let (command, value) = &commands[number];
                    if Command::check_new(&command.encode()).is_ok() {
                        check_life_of_value(command, &key, value);
                        accepted[number] = bytes;
                    }
                }
            }
        }
        let below = |limit| limit - 2 * KEY_BYTES_MAX - distance;
        prop_assert_eq!(accepted, [below(COMMAND_BYTES_MAX), below(4 * MIB), VALUE_BYTES_MAX]);
    }
}

#[test]
fn value_that_an_older_version_has_accepted_can_be_read_changed_and_deleted() {
    for bytes in [4_800_000, BULK_BYTES_MAX - 1] {
        let value = vec![7; bytes];
        let command =
            Command::Bulk { author: author(Some(1)), compare: Vec::new(), ops: vec![put("k", &*value)] };
        let refusal = Command::check_new(&command.encode()).unwrap_err();
        assert_eq!(refusal, format!("value of {bytes} bytes for k; at most 4192256"));
        check_life_of_value(&command, "k", &value);
    }
}

#[test]
fn largest_upload_is_one_revision_and_one_more_byte_is_refused() {
    let mut fixture = Fixture::new();
    let value = vec![7; UPLOAD_BYTES_MAX / 16 - "k/0".len()];
    let mut upload = |name: &str, request, compare| {
        let then = (0..16).map(|number| Edit::Op(put(&format!("k/{number:x}"), &*value))).collect();
        let write = Command::Write { author: author(None), compare, then, otherwise: Vec::new() };
        fixture.apply(put_command(name, write.encode()));
        Command::Activate { author: author(Some(request)), parts: vec![name.into()] }
    };
    let too_large = upload("a", 1, vec![Compare::Absent { key: "x".into() }]);
    let largest = upload("b", 2, Vec::new());
    let reason = format!("command of {} bytes; at most {UPLOAD_BYTES_MAX}", UPLOAD_BYTES_MAX + 1);
    assert_eq!(fixture.apply(too_large), Outcome::Refused { reason });

    let outcome = fixture.apply(largest.clone());
    fixture.apply(write(None, Edit::Op(delete("b"))));
    fixture.reopen();
    assert!(fixture.store().repair().is_none());
    let mut copy = copy_of(&fixture);
    assert_eq!(copy.apply(largest), outcome, "a retry needs no parts");
    let (_, records) = copy.reader().list(&"k/".into()).unwrap();
    assert_eq!(records.len(), 16);
    assert!(records.iter().all(|record| record.mod_revision == Revision(4) && *record.value == *value));
}

#[test]
fn delta_must_fit_its_base_and_the_limit() {
    let (mut fixture, value) = (Fixture::new(), noise(VALUE_BYTES_MAX / 2 + 1, 1));
    fixture.apply(write(None, Edit::Op(put("k", &value[..LARGE_VALUE_BYTES]))));
    let patch = |key: &str, base, new: &[u8]| {
        let delta = Delta::between(&value, new).unwrap();
        write(None, Edit::Patch { key: key.into(), base: Revision(base), delta })
    };
    let fitting = &value[..LARGE_VALUE_BYTES];
    for command in [patch("k", 1, fitting), patch("other", 2, fitting), patch("k", 2, &value)] {
        let outcome = fixture.apply(command);
        assert!(
            matches!(&outcome, Outcome::Refused { reason } if reason.contains("does not fit")),
            "{outcome:?}"
        );
    }
    let doubled = patch("k", 2, &value.repeat(2)).encode();
    assert!(doubled.len() < 1_000 && Command::check_new(&doubled).unwrap_err().starts_with("value of"));
    assert_eq!(fixture.reader().revision(), Revision(2));
}

#[test]
fn history_and_log_grow_with_the_change_and_not_with_the_value() {
    const REWRITES: usize = DELTAS_MAX + 10;
    let (mut fixture, mut value, mut log_bytes) = (Fixture::new(), noise(256 * 1024, 1), 0);
    fixture.options.value_cache_bytes = MIB;
    fixture.reopen();
    fixture.apply(rewrite(&fixture.reader(), "k", &value));
    for number in 0..REWRITES {
        value[number * 100] ^= 1;
        let command = rewrite(&fixture.reader(), "k", &value);
        log_bytes += command.encode().len();
        fixture.apply(command);
    }
    assert!(log_bytes < 300 * REWRITES, "{log_bytes}");
    assert!(fixture.snapshot_bytes().len() < 2 * value.len() + 400 * REWRITES);
    let history_bytes = fixture.reader().history_bytes(Revision::ZERO);
    assert!(
        (value.len()..value.len() + 400 * REWRITES).contains(&(history_bytes as usize)),
        "{history_bytes}"
    );
    fixture.reopen();
    assert_eq!(fixture.reader().history_bytes(Revision::ZERO), history_bytes);
    assert!(value_of(&fixture, "k") == Some(value));

    fixture.apply(Command::Compact { before: fixture.reader().revision() });
    while fixture.store().purge().unwrap() {}
    assert!(fixture.snapshot_bytes().len() < 270 * 1024, "the first chain is purged");
}

#[derive(Clone, Debug)]
enum Step {
    /// Replaces some bytes of one of two values.
    Change(bool, Index, usize),
    Delete(bool),
    Compact(Index),
    /// Purges what one batch purges, so that a chain may be left incomplete.
    PurgeSome,
    Reopen,
    Restore,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (any::<bool>(), any::<Index>(), 1usize..1_500).prop_map(|(key, at, bytes)| Step::Change(key, at, bytes)),
        1 => any::<bool>().prop_map(Step::Delete),
        2 => any::<Index>().prop_map(Step::Compact),
        1 => Just(Step::PurgeSome),
        2 => Just(Step::Reopen),
        1 => Just(Step::Restore),
    ]
}

/// The values of all keys after each revision.
type Versions = BTreeMap<Revision, BTreeMap<Key, Vec<u8>>>;

fn check_history(reader: &Reader, versions: &Versions) {
    for (revision, values) in versions.range(reader.compacted().max(Revision(2))..) {
        for event in reader.past_change(*revision).unwrap().unwrap().events {
            let [before, after] = [&event.before, &event.after]
                .map(|record| record.as_ref().map(|record| record.value.to_vec()));
            assert!(after.as_ref() == values.get(&event.key), "{revision}");
            assert!(before.as_ref() == versions[&revision.previous()].get(&event.key), "{revision}");
            for record in event.before.iter().chain(&event.after) {
                assert!(reader.version(&event.key, record.mod_revision).unwrap().as_ref() == Some(record));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), max_shrink_iters: 50, ..ProptestConfig::with_cases(8) })]

    /// The second store is never restarted or purged. It must choose the same entries for whole values.
    #[test]
    fn deltas_survive_compaction_restart_and_restore(steps in prop::collection::vec(step(), 150)) {
        let (mut fixture, mut other) = (Fixture::new(), Fixture::new());
        let (mut values, mut versions) = (BTreeMap::<Key, Vec<u8>>::new(), Versions::from([(Revision::FIRST, BTreeMap::new())]));
        for (number, step) in (0..).zip(steps) {
            let name = |second| if second { "b" } else { "a" };
            let command = match step {
                Step::Change(key, at, bytes) => {
                    let value = values.entry(name(key).into()).or_insert_with(|| noise(10_000, number));
                    let at = at.index(value.len() - bytes);
                    value.splice(at..at + bytes, noise(bytes + 1, 2 * number));
                    rewrite(&fixture.reader(), name(key), value)
                }
                Step::Delete(key) => {
                    values.remove(&Key::from(name(key)));
                    write(None, Edit::Op(delete(name(key))))
                }
                Step::Compact(at) => Command::Compact { before: Revision(at.index(versions.len() + 1) as u64) },
                Step::PurgeSome => write(None, Edit::Op(Op::Get { key: "a".into() })),
                Step::Reopen | Step::Restore => {
                    if matches!(step, Step::Reopen) { fixture.reopen() } else { fixture = copy_of(&fixture) }
                    prop_assert_eq!(fixture.store().repair(), None);
                    check_history(&fixture.reader(), &versions);
                    continue;
                }
            };
            prop_assert_eq!(fixture.apply(command.clone()), other.apply(command));
            versions.insert(fixture.reader().revision(), values.clone());
        }
        prop_assert_eq!(fixture.reader().history_hash(), other.reader().history_hash());
        prop_assert_eq!(fixture.reader().history_bytes(Revision::ZERO), other.reader().history_bytes(Revision::ZERO));
        check_history(&fixture.reader(), &versions);

        let (backup, first) = (fixture.store().export().unwrap(), fixture.path().join("first"));
        let to = NewCluster { cluster: ClusterId([1; 16]), applied: 1, above: Revision::ZERO, revision_jump: 9, without: Vec::new() };
        write_new_cluster(&backup, &first, &to).unwrap();
        for file in [&backup, &first] {
            prop_assert_eq!(read_contents(file, |_| true).unwrap().records, fixture.reader().list(&Key::all()).unwrap().1);
        }
        let folder = tempfile::tempdir().unwrap();
        let mut restored = Store::open(folder.path(), options()).unwrap();
        restored.restore_from(&first).unwrap();
        let (_, records) = restored.reader().list(&Key::all()).unwrap();
        prop_assert!(records.into_iter().map(|record| (record.key, record.value.to_vec())).eq(values));
    }
}
