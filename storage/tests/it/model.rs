//! Applies random commands to the store and to a simple model, and compares outcomes, records and events, also after
//! restarts, compactions and restored snapshots.

use std::{collections::BTreeMap, fmt::Write};

use appliance_storage::{Author, Command, Compare, Edit, Key, Op, Revision, Store};
use proptest::prelude::*;

use crate::support::{
    Fixture, delete_command, now_or_never, put_command, restore, show_event, show_outcome, show_record, txn,
};

/// The expected content of the store: the current records, and all events as text.
#[derive(Clone, Default)]
struct Model {
    records: BTreeMap<String, ModelRecord>,
    revision: u64,
    compacted: u64,
    events: Vec<(u64, String)>,
    /// The records at each revision.
    lists: BTreeMap<u64, Vec<String>>,
}

#[derive(Clone, PartialEq)]
struct ModelRecord {
    value: Vec<u8>,
    create: u64,
    modified: u64,
    version: u64,
}

impl Model {
    fn apply(&mut self, command: &Command) -> String {
        match command {
            Command::Compact { before } if before.0 > self.revision => {
                format!("refused: compact before {before}: the store is at {}", self.revision)
            }
            Command::Compact { before } => {
                self.compacted = self.compacted.max(before.0);
                format!("succeeded at {}", self.revision)
            }
            Command::Txn { compare, then, otherwise, .. } => {
                if let Some(key) = written_twice(then).or(written_twice(otherwise)) {
                    return format!("refused: key {key} is written twice in one transaction");
                }
                let holds = compare.iter().all(|compare| self.holds(compare));
                let (word, ops) = if holds { ("succeeded", then) } else { ("failed", otherwise) };
                self.execute(word, ops)
            }
            Command::Write { .. } => unreachable!("`large_values` has a model for it"),
            Command::Activate { parts, .. } => self.activate(parts),
            Command::Bulk { compare, ops, .. } => match written_twice(ops) {
                Some(key) => format!("refused: key {key} is written twice in one transaction"),
                None if !compare.iter().all(|compare| self.holds(compare)) => {
                    format!("failed at {}", self.revision)
                }
                // The outcome has only the first reply.
                None => self.execute("succeeded", ops).lines().take(2).collect::<Vec<_>>().join("\n"),
            },
        }
    }

    /// An uploaded write of small values has the effect and the outcome of a bulk command.
    fn activate(&mut self, parts: &[Key]) -> String {
        let mut encoded = Vec::new();
        for key in parts {
            match self.records.get(&key.to_string()) {
                Some(part) => encoded.extend_from_slice(&part.value),
                None => return format!("failed at {}", self.revision),
            }
        }
        let Ok(Command::Write { author, compare, then, .. }) = Command::decode(&encoded) else {
            return "refused: the upload is not a write".to_owned();
        };
        let ops = then.into_iter().map(|edit| match edit {
            Edit::Op(op) => op,
            Edit::Patch { .. } => unreachable!("`upload` makes no deltas"),
        });
        self.apply(&Command::Bulk { author, compare, ops: ops.collect() })
    }

    fn holds(&self, compare: &Compare) -> bool {
        if let Compare::NoneNewer { prefix, than } = compare {
            let prefix = prefix.to_string();
            return !self
                .records
                .iter()
                .any(|(key, record)| key.starts_with(&prefix) && record.modified > than.0);
        }
        let record = self.records.get(&compare.key().to_string());
        match compare {
            Compare::ModRevision { equals, .. } => record.map_or(0, |record| record.modified) == equals.0,
            Compare::CreateRevision { equals, .. } => record.map_or(0, |record| record.create) == equals.0,
            Compare::Version { equals, .. } => record.map_or(0, |record| record.version) == *equals,
            Compare::Value { equals, .. } => record.is_some_and(|record| record.value == *equals),
            Compare::Exists { .. } => record.is_some(),
            Compare::Absent { .. } => record.is_none(),
            Compare::NoneNewer { .. } => unreachable!("returned above"),
        }
    }

    fn execute(&mut self, word: &str, ops: &[Op]) -> String {
        let revision = self.revision + 1;
        let (mut replies, mut changed) = (String::new(), false);
        for op in ops {
            let key = op.key().to_string();
            let before = self.records.get(&key).cloned();
            let reply = match op {
                Op::Get { .. } => format!("got {}", show(&key, before.as_ref())),
                Op::Delete { .. } => {
                    self.records.remove(&key);
                    format!("deleted {}", show(&key, before.as_ref()))
                }
                Op::Put { value, .. } => {
                    let value = value.clone();
                    let (create, version) =
                        before.as_ref().map_or((revision, 1), |record| (record.create, record.version + 1));
                    let same = before.as_ref().is_some_and(|record| record.value == value);
                    let after = ModelRecord { value, create, modified: revision, version };
                    let after = if same { before.clone().unwrap() } else { after };
                    self.records.insert(key.clone(), after.clone());
                    format!("{} {}", if same { "unchanged" } else { "put" }, show(&key, Some(&after)))
                }
            };
            write!(replies, "\n  {reply}").unwrap();
            let after = self.records.get(&key);
            if before.as_ref() != after {
                changed = true;
                let at = |record: Option<&ModelRecord>| {
                    record.map_or("nothing".into(), |record| {
                        format!("{}@{}", record.value.escape_ascii(), record.modified)
                    })
                };
                self.events
                    .push((revision, format!("{revision} {key}: {} -> {}", at(before.as_ref()), at(after))));
            }
        }
        self.revision += u64::from(changed);
        self.lists.insert(self.revision, self.list());
        format!("{word} at {}{replies}", self.revision)
    }

    fn list(&self) -> Vec<String> {
        self.records.iter().map(|(key, record)| show(key, Some(record))).collect()
    }

    fn history(&self) -> Vec<String> {
        let kept = self.events.iter().filter(|(revision, _)| *revision >= self.compacted);
        kept.map(|(_, text)| text.clone()).collect()
    }
}

fn written_twice(ops: &[Op]) -> Option<&Key> {
    let writes: Vec<&Key> = ops.iter().filter(|op| !matches!(op, Op::Get { .. })).map(Op::key).collect();
    writes.iter().enumerate().find(|(n, key)| writes[..*n].contains(key)).map(|(_, key)| *key)
}

fn show(key: &str, record: Option<&ModelRecord>) -> String {
    let Some(ModelRecord { value, create, modified, version }) = record else { return "nothing".into() };
    let value = value.escape_ascii();
    format!("{key}={value} create {create} mod {modified} version {version}")
}

/// An operation of a store.
#[derive(Clone, Debug)]
enum Step {
    Batch(Vec<Command>),
    Reopen,
    Purge,
    /// Restore a snapshot in another directory, and continue there.
    RestoreElsewhere,
}

fn key() -> impl Strategy<Value = Key> {
    prop::sample::select(vec!["a", "b", "b/1", "b/2", "c"]).prop_map(Key::from)
}

/// Few different values, so that some puts change nothing. Long ones have several rows and do not stay in memory.
fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![4 => "[xyz]", 1 => "[xy]".prop_map(|text| text.repeat(7_000))].prop_map(String::into_bytes)
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        5 => (key(), value()).prop_map(|(key, value)| Op::Put { key, value }),
        3 => key().prop_map(|key| Op::Delete { key }),
        1 => key().prop_map(|key| Op::Get { key }),
    ]
}

fn compare() -> impl Strategy<Value = Compare> {
    let number = 0u64..12;
    prop_oneof![
        (key(), number.clone()).prop_map(|(key, n)| Compare::ModRevision { key, equals: Revision(n) }),
        (key(), number.clone()).prop_map(|(key, n)| Compare::CreateRevision { key, equals: Revision(n) }),
        (key(), 0u64..3).prop_map(|(key, equals)| Compare::Version { key, equals }),
        (key(), value()).prop_map(|(key, equals)| Compare::Value { key, equals }),
        key().prop_map(|key| Compare::Exists { key }),
        key().prop_map(|key| Compare::Absent { key }),
        (key(), 0u64..30).prop_map(|(prefix, n)| Compare::NoneNewer { prefix, than: Revision(n) }),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    let ops = || prop::collection::vec(op(), 0..4);
    prop_oneof![
        12 => (prop::collection::vec(compare(), 0..2), ops(), ops()).prop_map(|(c, t, o)| txn(c, t, o)),
        3 => (prop::collection::vec(compare(), 0..2), ops())
            .prop_map(|(compare, ops)| Command::Bulk { author: Author::default(), compare, ops }),
        1 => Just(activation()),
        1 => (1u64..40).prop_map(|before| Command::Compact { before: Revision(before) }),
    ]
}

const PARTS: [&str; 2] = ["upload/0", "upload/1"];

fn activation() -> Command {
    Command::Activate { author: Author::default(), parts: PARTS.map(Key::from).into() }
}

/// Uploads a write and activates it. The command in between can break a condition, or delete or replace a part.
fn upload() -> impl Strategy<Value = Vec<Command>> {
    let between = prop_oneof![
        6 => command(),
        1 => Just(delete_command(PARTS[1])),
        1 => Just(put_command(PARTS[0], "x")),
    ];
    let edits = prop::collection::vec(op().prop_map(Edit::Op), 0..4);
    (prop::collection::vec(compare(), 0..2), edits, between).prop_map(|(compare, then, between)| {
        let write =
            Command::Write { author: Author::default(), compare, then, otherwise: Vec::new() }.encode();
        let (first, second) = write.split_at(write.len() / 2);
        vec![put_command(PARTS[0], first), put_command(PARTS[1], second), between, activation()]
    })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => prop::collection::vec(command(), 1..6).prop_map(Step::Batch),
        4 => upload().prop_map(Step::Batch),
        2 => Just(Step::Reopen),
        1 => Just(Step::Purge),
        1 => Just(Step::RestoreElsewhere),
    ]
}

fn check(fixture: &Fixture, model: &Model) {
    let reader = fixture.reader();
    let (revision, records) = reader.list(&Key::all()).unwrap();
    assert_eq!((revision.0, reader.compacted().0), (model.revision, model.compacted));
    assert_eq!(records.iter().map(show_record).collect::<Vec<_>>(), model.list());
    for record in &records {
        assert_eq!(reader.get(&record.key).unwrap().as_ref(), Some(record));
        assert!(reader.author(record.mod_revision).unwrap().is_some(), "author of {}", record.key);
    }
    let mut watcher = reader.watch(&Key::all(), reader.compacted().previous()).unwrap();
    let mut events = Vec::new();
    while let Some(next) = now_or_never(watcher.next()) {
        events.extend(next.unwrap().iter().map(|event| show_event(event)));
    }
    assert_eq!(events, model.history());
    assert_eq!(reader.total_bytes(), reader.bytes(&Key::all()) + reader.history_bytes(Revision::ZERO));
    for (revision, expected) in model.lists.range(model.compacted.saturating_sub(1)..) {
        let past = now_or_never(reader.list_at(&Key::all(), Revision(*revision)));
        let past = past.expect("no wait").expect("the history is there");
        assert_eq!(&past.iter().map(show_record).collect::<Vec<_>>(), expected, "at revision {revision}");
        let again =
            reader.list_again(&[Key::all()], |_| true, |key| past.iter().find(|record| record.key == *key));
        assert_eq!(again.unwrap().1, records, "with the list of revision {revision}");
    }
}

fn restore_in_another_directory(fixture: &mut Fixture) {
    let snapshot = fixture.snapshot_bytes();
    let history_hash = fixture.reader().history_hash();
    fixture.close();
    fixture.dir = tempfile::tempdir().unwrap();
    let mut store = Store::open(fixture.dir.path(), fixture.options.clone()).unwrap();
    restore(&mut store, &snapshot).unwrap();
    assert_eq!((store.applied_index(), store.reader().history_hash()), (fixture.index, history_hash));
    fixture.store = Some(store);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn store_behaves_like_the_model(steps in prop::collection::vec(step(), 1..24)) {
        let mut fixture = Fixture::new();
        let mut model = Model { revision: 1, ..Model::default() };
        for step in steps {
            match step {
                Step::Batch(commands) => {
                    let expected: Vec<String> = commands.iter().map(|command| model.apply(command)).collect();
                    let outcomes = fixture.apply_all(commands);
                    prop_assert_eq!(outcomes.iter().map(show_outcome).collect::<Vec<_>>(), expected);
                }
                Step::Reopen => fixture.reopen(),
                Step::Purge => while fixture.store().purge().unwrap() {},
                Step::RestoreElsewhere => restore_in_another_directory(&mut fixture),
            }
            check(&fixture, &model);
        }
    }

    #[test]
    fn batch_sizes_do_not_change_the_result(
        commands in prop::collection::vec(command(), 1..40),
        batch_sizes in prop::collection::vec(1usize..8, 1..40),
    ) {
        let (mut one_by_one, mut in_batches) = (Fixture::new(), Fixture::new());
        let expected: Vec<_> = commands.iter().map(|command| one_by_one.apply(command.clone())).collect();
        let (mut rest, mut outcomes) = (commands.as_slice(), Vec::new());
        for size in batch_sizes.iter().cycle() {
            let (batch, after) = rest.split_at(rest.len().min(*size));
            outcomes.extend(in_batches.apply_all(batch.to_vec()));
            rest = after;
            if rest.is_empty() { break }
        }
        prop_assert_eq!(outcomes, expected);
        prop_assert_eq!(in_batches.reader().history_hash(), one_by_one.reader().history_hash());
        prop_assert_eq!(in_batches.reader().list(&Key::all()).unwrap(), one_by_one.reader().list(&Key::all()).unwrap());
    }
}
