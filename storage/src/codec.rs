//! Encodes everything that the crate writes to disk and into the raft log. An encoded value has one byte for the format version, one for
//! its `Kind`, and then its bincode.
//!
//! bincode cannot decode a struct that has changed. So a changed struct needs a new format version, and a version
//! refuses the formats that it does not know. Decoding has a size limit, whatever lengths the input claims.

use std::io::{BufReader, Read as _};

use bincode::{BorrowDecode, Decode, Encode, config};
use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};

/// The format version of all encoded structs.
pub(crate) const FORMAT: u8 = 1;

/// The maximum size of a decoded value: the largest command, and some space for its structure. Entries and outcomes are made from
/// commands and must be decoded again, so they have no smaller limit.
pub(crate) const DECODED_BYTES_MAX: usize = 20 * 1024 * 1024;

type Config<const LIMIT: usize> =
    config::Configuration<config::LittleEndian, config::Fixint, config::Limit<LIMIT>>;

const CONFIG: Config<DECODED_BYTES_MAX> = config::legacy().with_limit::<DECODED_BYTES_MAX>();

/// The kind of an encoded value, which is its second byte. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Command = 1,
    Outcome = 2,
    RevisionHead = 3,
    Entry = 4,
    State = 5,
    Requests = 6,
    SnapshotHead = 7,
    SnapshotRow = 8,
    ExpiredRequests = 9,
    CompressedCommand = 10,
    Delta = 11,
}

/// Encodes a value with its header.
pub(crate) fn encode<T: Encode>(kind: Kind, value: &T) -> Vec<u8> {
    let mut bytes = vec![FORMAT, kind as u8];
    // Encoding into a `Vec` cannot fail, because no type here has a fallible `Encode`. The limit of `CONFIG` is for
    // decoding only.
    bincode::encode_into_std_write(value, &mut bytes, CONFIG).expect("encode into memory");
    bytes
}

/// Encodes a value with its header, and compresses it.
pub(crate) fn encode_compressed<T: Encode>(kind: Kind, value: &T) -> Vec<u8> {
    let mut compressor = DeflateEncoder::new(vec![FORMAT, kind as u8], Compression::default());
    bincode::encode_into_std_write(value, &mut compressor, CONFIG).expect("encode into memory");
    compressor.finish().expect("compress into memory")
}

/// Decodes a compressed value of this kind that has at most `LIMIT` bytes after decompression.
pub(crate) fn decode_compressed<T: Decode<()>, const LIMIT: usize>(
    kind: Kind,
    bytes: &[u8],
) -> Result<T, String> {
    let body = body(kind, bytes)?;
    let mut inflated = Vec::new();
    let limited = DeflateDecoder::new(body).take(LIMIT as u64 + 1);
    BufReader::new(limited)
        .read_to_end(&mut inflated)
        .map_err(|error| format!("malformed value: {error}"))?;
    if inflated.len() > LIMIT {
        return Err(format!("more than {LIMIT} bytes"));
    }
    let decoded = bincode::decode_from_slice(&inflated, CONFIG.with_limit::<LIMIT>());
    let (value, used) = decoded.map_err(|error| format!("malformed value: {error}"))?;
    all_used(value, inflated.len() - used)
}

/// Decodes a value of this kind, which may borrow the bytes.
pub(crate) fn decode<'a, T: BorrowDecode<'a, ()>>(kind: Kind, bytes: &'a [u8]) -> Result<T, String> {
    let body = body(kind, bytes)?;
    let decoded = bincode::borrow_decode_from_slice(body, CONFIG);
    let (value, used) = decoded.map_err(|error| format!("malformed value: {error}"))?;
    all_used(value, body.len() - used)
}

fn all_used<T>(value: T, extra: usize) -> Result<T, String> {
    match extra {
        0 => Ok(value),
        extra => Err(format!("{extra} extra bytes at the end")),
    }
}

/// Checks the header, and returns the bytes after it.
fn body(kind: Kind, bytes: &[u8]) -> Result<&[u8], String> {
    let [format, found, body @ ..] = bytes else {
        return Err(format!("{} bytes are too short", bytes.len()));
    };
    if *format != FORMAT {
        return Err(format!("unknown format {format}; this version reads format {FORMAT}"));
    }
    if *found != kind as u8 {
        return Err(format!("expected kind {}, found kind {found}", kind as u8));
    }
    Ok(body)
}

/// Whether the bytes claim to hold a value of this kind.
pub(crate) fn is_kind(kind: Kind, bytes: &[u8]) -> bool {
    bytes.get(1) == Some(&(kind as u8))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::apply::command::{Command, Compare, Edit, Op};
    use crate::apply::expired_requests::ExpiredRequests;
    use crate::apply::outcome::{Outcome, Reply};
    use crate::apply::requests::Requests;
    use crate::author::{Author, RequestId};
    use crate::database::chunk::BlobReader;
    use crate::delta::{Delta, LARGE_VALUE_BYTES};
    use crate::history_hash::HistoryHash;
    use crate::key::Key;
    use crate::mvcc::entry::{Entry, FirstEntry, Location, Mutation, RevisionHead, revision_rows};
    use crate::mvcc::state::State;
    use crate::record::Record;
    use crate::revision::Revision;
    use crate::snapshot_file::format::{Frame, FrameReader, SnapshotHead};

    fn author() -> Author {
        let (name, source, reason) = ("alice".to_owned(), "unix:0".to_owned(), "why".to_owned());
        Author { name, source, reason, time: 0x0102_0304_0506_0708, request: Some(RequestId([0xee; 16])) }
    }

    fn command() -> Command {
        let key = || Key::from("k");
        Command::Txn {
            author: author(),
            compare: vec![
                Compare::ModRevision { key: key(), equals: Revision(7) },
                Compare::CreateRevision { key: key(), equals: Revision(8) },
                Compare::Version { key: key(), equals: 9 },
                Compare::Value { key: key(), equals: b"v".to_vec() },
                Compare::Exists { key: key() },
                Compare::Absent { key: key() },
            ],
            then: vec![Op::Put { key: key(), value: b"value".to_vec() }],
            otherwise: vec![Op::Delete { key: key() }, Op::Get { key: key() }],
        }
    }

    /// A command with the variants that were added after the first release.
    fn newer_command() -> Command {
        let compare = vec![Compare::NoneNewer { prefix: Key::from("k/"), than: Revision(7) }];
        Command::Txn { author: author(), compare, then: Vec::new(), otherwise: Vec::new() }
    }

    /// A command that is compressed in the log.
    fn bulk(operations: usize) -> Command {
        let key = |number: usize| Key::from(format!("k/{number}"));
        let put = |number| Op::Put { key: key(number), value: vec![b'v'; 2_000] };
        let compare = vec![Compare::Absent { key: key(0) }];
        Command::Bulk { author: author(), compare, ops: (0..operations).map(put).collect() }
    }

    fn delta() -> Delta {
        let base = vec![b'v'; LARGE_VALUE_BYTES];
        Delta::between(&base, &[&base[..], b"new"].concat()).unwrap()
    }

    fn write() -> Command {
        let key = Key::from("k");
        let patch = Edit::Patch { key: key.clone(), base: Revision(7), delta: delta() };
        let then = vec![patch, Edit::Op(Op::Delete { key: Key::from("d") })];
        Command::Write { author: author(), compare: Vec::new(), then, otherwise: vec![Op::Get { key }] }
    }

    fn record() -> Record {
        let (create_revision, mod_revision) = (Revision(2), Revision(3));
        Record {
            key: Key::from("k"),
            value: b"v".as_slice().into(),
            create_revision,
            mod_revision,
            version: 4,
        }
    }

    fn outcomes() -> [Outcome; 4] {
        let replies = vec![
            Reply::Put { record: record(), changed: true },
            Reply::Delete { before: None },
            Reply::Get { record: Some(record()) },
        ];
        [
            Outcome::Succeeded { revision: Revision(5), replies: replies.clone() },
            Outcome::Failed { revision: Revision(5), replies },
            Outcome::Refused { reason: "no".to_owned() },
            Outcome::AlreadyAnswered,
        ]
    }

    fn entries() -> [Entry<'static>; 2] {
        let mutation = Mutation::Put { create_revision: Revision(2), version: 3, value: b"value" };
        let before = Some(Location { revision: Revision(2), sub: 1 });
        [Entry { key: b"k", mutation, before }, Entry { key: b"k", mutation: Mutation::Delete, before: None }]
    }

    /// Every struct that is written to disk or into the log. If a line of `testdata/golden.txt` changes without a new
    /// `FORMAT`, this version cannot read existing stores.
    fn samples() -> Vec<(&'static str, Vec<u8>)> {
        let [put, delete] = entries();
        let [succeeded, failed, refused, already_answered] = outcomes();
        let head = RevisionHead { author: author(), index: 6, entries: 2 };
        let compact = Command::Compact { before: Revision(9) };
        let state = State {
            applied: 1,
            compacted: Revision(3),
            history_hash: HistoryHash([0xcc; 32]),
            ..State::empty()
        };
        let snapshot =
            SnapshotHead { cluster: Some(crate::options::ClusterId([1; 16])), state: state.clone() };
        let mut requests = Requests::default();
        requests.insert(4, &command(), &succeeded);
        let pack = requests.finish_batch().remove(0);
        let mut expired = ExpiredRequests::default();
        expired.add(RequestId(0xeeee_u128.to_be_bytes()));
        expired.add(RequestId(0x0102_u128.to_be_bytes()));
        let expired = expired.save(4, 2).remove(0);
        let delta = encode(Kind::Delta, &delta());
        let mutation =
            Mutation::Delta { create_revision: Revision(2), version: 3, value_bytes: 8_195, delta: &delta };
        vec![
            ("command-activate", Command::Activate { author: author(), parts: vec!["k".into()] }.encode()),
            ("command-write", write().encode()),
            ("entry-delta", encode(Kind::Entry, &Entry { mutation, ..put })),
            ("command-txn", command().encode()),
            ("command-compact", compact.encode()),
            ("command-none-newer", newer_command().encode()),
            ("outcome-succeeded", succeeded.encode()),
            ("outcome-failed", failed.encode()),
            ("outcome-refused", refused.encode()),
            ("outcome-already-answered", already_answered.encode()),
            ("head", encode(Kind::RevisionHead, &head)),
            ("entry-put", encode(Kind::Entry, &put)),
            ("entry-delete", encode(Kind::Entry, &delete)),
            ("state", encode(Kind::State, &state)),
            ("snapshot-head", encode(Kind::SnapshotHead, &snapshot)),
            ("requests-row", [pack.key, pack.value.unwrap_or_default()].concat()),
            ("expired-requests-row", [expired.key, expired.value.unwrap_or_default()].concat()),
            ("state-row", state.rows().next().and_then(|row| row.value).unwrap_or_default()),
            (
                "revision-row",
                revision_rows(HistoryHash::ZERO, Revision(3), &head, &[put])
                    .0
                    .remove(0)
                    .value
                    .unwrap_or_default(),
            ),
        ]
    }

    #[test]
    fn encoded_bytes_are_those_of_existing_stores() {
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let printed: String =
            samples().iter().map(|(name, bytes)| format!("{name} {}\n", hex(bytes))).collect();
        assert_eq!(printed, include_str!("../testdata/golden.txt"));
    }

    #[test]
    fn encoded_values_decode_to_themselves() {
        assert_eq!(Command::decode(&command().encode()), Ok(command()));
        assert_eq!(Command::decode(&newer_command().encode()), Ok(newer_command()));
        assert_eq!(Command::decode(&write().encode()), Ok(write()));
        assert_eq!(Command::decode(&bulk(300).encode()), Ok(bulk(300)));
        for outcome in outcomes() {
            assert_eq!(Outcome::decode(&outcome.encode()), Ok(outcome));
        }
        for entry in entries() {
            assert_eq!(Entry::decode(&encode(Kind::Entry, &entry)), Ok(entry));
        }
    }

    #[test]
    fn wrong_headers_and_extra_bytes_are_refused() {
        let mut bytes = command().encode();
        assert_eq!(Outcome::decode(&bytes).unwrap_err(), "expected kind 2, found kind 1");
        assert_eq!(Command::decode(&[]).unwrap_err(), "0 bytes are too short");
        bytes.push(0);
        assert_eq!(Command::decode(&bytes).unwrap_err(), "1 extra bytes at the end");
        bytes[0] = 2;
        assert_eq!(Command::decode(&bytes).unwrap_err(), "unknown format 2; this version reads format 1");
    }

    #[test]
    fn compressed_value_has_a_maximum_size() {
        let bytes = bulk(DECODED_BYTES_MAX / 2_000).encode();
        assert!(bytes.len() < 1_000_000);
        assert_eq!(Command::decode(&bytes).unwrap_err(), format!("more than {DECODED_BYTES_MAX} bytes"));
        let damaged = [&bytes[..2], &[0xff; 20]].concat();
        assert!(Command::decode(&damaged).unwrap_err().starts_with("malformed value"));
    }

    /// Calls every decoder. None may panic, or use more memory than its limit.
    fn call_all_decoders(bytes: &[u8]) {
        let _ =
            (Command::decode(bytes), Outcome::decode(bytes), Entry::decode(bytes), FirstEntry::decode(bytes));
        let _ =
            (decode::<State>(Kind::State, bytes), Requests::default().load(bytes), Location::parse(bytes));
        if let Ok((mut frames, _)) = FrameReader::new(bytes) {
            while let Ok(Frame::Row { .. }) = frames.next() {}
        }
        let _ = BlobReader::default().push(b"key", bytes);
    }

    proptest! {
        #[test]
        fn decoders_do_not_panic_on_random_bytes(kind in 0u8..12, body in prop::collection::vec(any::<u8>(), 0..400)) {
            call_all_decoders(&body);
            call_all_decoders(&[[FORMAT, kind].as_slice(), &body].concat());
        }

        #[test]
        fn decoders_do_not_panic_on_changed_bytes(
            sample in any::<prop::sample::Index>(), at in any::<prop::sample::Index>(), byte in any::<u8>(),
        ) {
            let samples = samples();
            let mut bytes = samples[sample.index(samples.len())].1.clone();
            let at = at.index(bytes.len());
            bytes[at] = byte;
            call_all_decoders(&bytes);
            call_all_decoders(&bytes[..at]);
        }
    }
}
