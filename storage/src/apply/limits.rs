//! The size limits of commands, and the checks that enforce them.
//!
//! [`Command::check`] runs whenever a log entry is applied. Its result for a command of an earlier version must never change, or a replayed
//! log would give another state. [`Command::check_new`] runs only before a proposal, so it can be stricter.

use std::collections::BTreeSet;

use crate::{
    apply::command::{Command, Compare, Edit, Op},
    author::{AUTHOR_FIELD_BYTES_MAX, Author},
    key::{KEY_BYTES_MAX, Key},
};

/// Maximum size of a new value: an object of 4 MiB, with room for the mark of its deletion or for the trial that contains it.
pub const VALUE_BYTES_MAX: usize = 4 * 1_024 * 1_024 + 512 * 1_024;

/// Maximum size of a new value in a [`Command::Bulk`]. Versions before feature level 7 cannot read an entry of more than 4 MiB.
const BULK_VALUE_BYTES_MAX: usize = 4 * 1_024 * 1_024 - 2 * KEY_BYTES_MAX;

/// Maximum size of an encoded [`Command::Write`]. The largest value fits even if it cannot be compressed.
pub const WRITE_ENCODED_BYTES_MAX: usize = 5 * 1_024 * 1_024;

/// Maximum size of the other commands. It is etcd's limit for a request.
pub const COMMAND_BYTES_MAX: usize = 1_536 * 1_024;

/// Maximum number of compares and operations in a [`Command::Txn`]. A larger one would delay all other writes.
pub const TXN_OPS_MAX: usize = 1_024;

/// Maximum number of operations in a [`Command::Bulk`].
pub const BULK_OPS_MAX: usize = 10_000;

/// Maximum number of compares in a [`Command::Bulk`]: one for each operation, and some for other objects.
const BULK_COMPARES_MAX: usize = BULK_OPS_MAX + 1_000;

/// Maximum number of operations, and of compares, in a [`Command::Write`]: [`BULK_OPS_MAX`] objects, and the records that they
/// need or that are deleted with them.
pub const WRITE_OPS_MAX: usize = 3 * BULK_OPS_MAX;

/// Maximum size of all keys and values in a [`Command::Bulk`] or [`Command::Write`], before compression.
pub const BULK_BYTES_MAX: usize = 16 * 1_024 * 1_024;

/// Maximum size of all keys and values in the write that a [`Command::Activate`] applies, before compression.
pub const UPLOAD_BYTES_MAX: usize = 64 * 1_024 * 1_024;

/// Maximum size of the encoded write of a [`Command::Activate`], both before and after compression.
pub(crate) const UPLOAD_ENCODED_BYTES_MAX: usize = UPLOAD_BYTES_MAX + 8 * 1_024 * 1_024;

/// Maximum number of parts in a [`Command::Activate`].
const UPLOAD_PARTS_MAX: usize = 1_024;

/// Maximum number of compares of a prefix in a [`Command::Bulk`] or [`Command::Write`].
const BULK_PREFIX_COMPARES_MAX: usize = 8;

/// Maximum number of compares of a prefix in a [`Command::Txn`]. Each reads all keys under the prefix, on the thread that applies all writes.
pub const PREFIX_COMPARES_MAX: usize = 4;

/// What the limits must know about an operation.
struct Operation<'a> {
    key: &'a Key,
    writes: bool,
    /// The size of the new value, or of its delta if that is larger.
    bytes: usize,
}

impl Command {
    /// Decodes and checks a command before it is proposed, by this member or by another one. All members can store and read what
    /// it accepts.
    pub fn check_new(encoded: &[u8]) -> Result<(), String> {
        let command = Command::decode(encoded)?;
        command.check()?;
        let (encoded_max, value_max) = match command {
            Command::Write { .. } => (WRITE_ENCODED_BYTES_MAX, VALUE_BYTES_MAX),
            _ => (COMMAND_BYTES_MAX, BULK_VALUE_BYTES_MAX),
        };
        if encoded.len() > encoded_max {
            return Err(format!("encoded command of {} bytes; at most {encoded_max}", encoded.len()));
        }
        check_values(&command.branches(), value_max)
    }

    /// Checks the limits of a command, and returns the reason if it is invalid. `Store::apply` refuses a command by this check.
    pub fn check(&self) -> Result<(), String> {
        self.check_within(BULK_BYTES_MAX)
    }

    /// Checks the limits of a write that is uploaded for a [`Command::Activate`].
    pub fn check_upload(&self) -> Result<(), String> {
        self.check_within(UPLOAD_BYTES_MAX)
    }

    fn check_within(&self, write_bytes_max: usize) -> Result<(), String> {
        let branches = self.branches();
        let ops = branches.iter().map(Vec::len).sum();
        match self {
            Command::Txn { author, compare, .. } => {
                check_author(author)?;
                let ops = compare.len() + ops;
                if ops > TXN_OPS_MAX {
                    return Err(format!(
                        "{ops} compares and operations; a transaction has at most {TXN_OPS_MAX}"
                    ));
                }
                check_operations(compare, &branches, PREFIX_COMPARES_MAX, COMMAND_BYTES_MAX)
            }
            Command::Bulk { author, compare, .. } => {
                check_author(author)?;
                check_count("operations", ops, BULK_OPS_MAX)?;
                check_count("compares", compare.len(), BULK_COMPARES_MAX)?;
                check_operations(compare, &branches, BULK_PREFIX_COMPARES_MAX, BULK_BYTES_MAX)
            }
            Command::Write { author, compare, .. } => {
                check_author(author)?;
                check_count("operations", ops, WRITE_OPS_MAX)?;
                check_count("compares", compare.len(), WRITE_OPS_MAX)?;
                check_values(&branches, VALUE_BYTES_MAX)?;
                check_operations(compare, &branches, BULK_PREFIX_COMPARES_MAX, write_bytes_max)
            }
            Command::Activate { author, parts } => {
                check_author(author)?;
                check_count("parts", parts.len(), UPLOAD_PARTS_MAX)
            }
            Command::Compact { .. } => Ok(()),
        }
    }

    /// The operations if all compares are true, and those if one is false.
    fn branches(&self) -> [Vec<Operation<'_>>; 2] {
        fn all<'a, T: 'a>(ops: &'a [T]) -> Vec<Operation<'a>>
        where
            &'a T: Into<Operation<'a>>,
        {
            ops.iter().map(Into::into).collect()
        }
        match self {
            Command::Txn { then, otherwise, .. } => [all(then), all(otherwise)],
            Command::Bulk { ops, .. } => [all(ops), Vec::new()],
            Command::Write { then, otherwise, .. } => [all(then), all(otherwise)],
            Command::Compact { .. } | Command::Activate { .. } => [Vec::new(), Vec::new()],
        }
    }
}

impl<'a> From<&'a Op> for Operation<'a> {
    fn from(op: &'a Op) -> Operation<'a> {
        let bytes = if let Op::Put { value, .. } = op { value.len() } else { 0 };
        Operation { key: op.key(), writes: !matches!(op, Op::Get { .. }), bytes }
    }
}

impl<'a> From<&'a Edit> for Operation<'a> {
    fn from(edit: &'a Edit) -> Operation<'a> {
        match edit {
            Edit::Op(op) => op.into(),
            Edit::Patch { key, delta, .. } => {
                Operation { key, writes: true, bytes: delta.value_bytes().max(delta.bytes()) }
            }
        }
    }
}

fn check_author(author: &Author) -> Result<(), String> {
    for (field, text) in [("name", &author.name), ("source", &author.source), ("reason", &author.reason)] {
        let length = text.len();
        if length > AUTHOR_FIELD_BYTES_MAX {
            return Err(format!("author's {field} of {length} bytes; at most {AUTHOR_FIELD_BYTES_MAX}"));
        }
    }
    Ok(())
}

fn check_count(what: &str, count: usize, limit: usize) -> Result<(), String> {
    if count > limit {
        Err(format!("{count} {what}; a large transaction has at most {limit}"))
    } else {
        Ok(())
    }
}

fn check_values(branches: &[Vec<Operation<'_>>; 2], bytes_max: usize) -> Result<(), String> {
    match branches.iter().flatten().find(|op| op.bytes > bytes_max) {
        Some(Operation { key, bytes, .. }) => {
            Err(format!("value of {bytes} bytes for {key}; at most {bytes_max}"))
        }
        None => Ok(()),
    }
}

/// Checks the keys, and the size of all keys and values.
fn check_operations(
    compare: &[Compare],
    branches: &[Vec<Operation<'_>>; 2],
    prefixes_max: usize,
    bytes_max: usize,
) -> Result<(), String> {
    let prefixes = compare.iter().filter(|compare| matches!(compare, Compare::NoneNewer { .. })).count();
    if prefixes > prefixes_max {
        return Err(format!(
            "{prefixes} compares of a whole prefix; a transaction has at most {prefixes_max}"
        ));
    }

    let keys = compare.iter().map(Compare::key).chain(branches.iter().flatten().map(|op| op.key));
    for length in keys.map(|key| key.as_bytes().len()) {
        if length == 0 || length > KEY_BYTES_MAX {
            return Err(format!("key of {length} bytes; a key has 1 to {KEY_BYTES_MAX}"));
        }
    }
    branches.iter().try_for_each(|ops| check_written_once(ops))?;

    let compared = compare.iter().map(|compare| match compare {
        Compare::Value { key, equals } => key.as_bytes().len() + equals.len(),
        other => other.key().as_bytes().len(),
    });
    let operated = branches.iter().flatten().map(|op| op.key.as_bytes().len() + op.bytes);
    let bytes: usize = compared.chain(operated).sum();
    if bytes > bytes_max {
        return Err(format!("command of {bytes} bytes; at most {bytes_max}"));
    }
    Ok(())
}

fn check_written_once(ops: &[Operation<'_>]) -> Result<(), String> {
    let mut written = BTreeSet::new();
    for op in ops.iter().filter(|op| op.writes) {
        if !written.insert(op.key) {
            return Err(format!("key {} is written twice in one transaction", op.key));
        }
    }
    Ok(())
}
