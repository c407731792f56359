//! Lets an operator admit one host under one name, with `member replace NAME --with FINGERPRINT`.
//!
//! The cluster refuses some hosts that may well be its own: one whose shared token would take over a name with rules and labels, one whose
//! token has expired, and one that was removed. The refusal shows a *fingerprint* of the host. An *approval* records that fingerprint for
//! the name, and then only this host gets the name.

use appliance_resources::Message;
use appliance_storage::{Author, Key, Op};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;

use crate::access::token::hex;
use crate::clock;
use crate::records::REPLACEMENTS;
use crate::records::record_store::{self, RecordStore, RecordStoreError, Versioned};

/// An approval ends after this time. A device that runs tries to join every five minutes.
pub const APPROVAL_HOURS: i64 = 24;

/// A fingerprint begins with so many digits of the hash of a key.
const KEY_DIGITS: usize = 16;

/// A fingerprint ends with a checksum of its digits and of the node name, so that a typing error removes no member.
const CHECK_BYTES: usize = 2;

/// The fingerprint of a host that wants this name, from the hash of its key or from its member id.
pub fn fingerprint(name: &str, key_hash: &str) -> String {
    let key: String = key_hash.chars().take(KEY_DIGITS).collect();
    let checksum = Sha256::digest(format!("{name} {key}"));

    key + &hex(&checksum[..CHECK_BYTES])
}

/// Whether a text is a fingerprint for this name.
pub fn is_fingerprint(name: &str, text: &str) -> bool {
    fingerprint(name, text) == text
}

/// The command that approves a host.
pub(crate) fn command(name: &str, fingerprint: &str) -> Message {
    Message::default().ctl(format!("member replace {name} --with {fingerprint}"))
}

/// Reserves a name for the host with this fingerprint.
pub async fn approve(
    store: &RecordStore,
    author: &Author,
    name: &str,
    fingerprint: &str,
) -> Result<(), RecordStoreError> {
    // The time of an approval is that of its write, and the store does not write an unchanged value again.
    if store.reader().contains(&key(name)) {
        store.txn(Author { request: None, ..author.clone() }, Vec::new(), vec![withdrawal(name)]).await?;
    }

    let put = record_store::put(key(name), &fingerprint)?;
    let action = format!("let the host with the fingerprint {fingerprint} join as {name}");
    store.audited(author, &action, Vec::new(), vec![put]).await.map(drop)
}

/// The write that ends the approval for a name, if there is one.
pub fn withdrawal(name: &str) -> Op {
    Op::Delete { key: key(name) }
}

/// The fingerprint of the host for which a name is reserved now.
pub(crate) fn approved(
    store: &RecordStore,
    name: &str,
) -> Result<Option<Versioned<String>>, RecordStoreError> {
    let Some(approval) = store.get_local::<String>(&key(name))? else { return Ok(None) };
    let Some(author) = store.reader().author(approval.revision)? else { return Ok(None) };

    let age = clock::for_expiry(store.reader(), OffsetDateTime::now_utc()) - clock::from_ms(author.time);
    Ok((age.whole_hours() < APPROVAL_HOURS).then_some(approval))
}

/// The approval for a name, if it is for the host with this fingerprint.
pub(crate) fn approval_of(
    store: &RecordStore,
    name: &str,
    fingerprint: &str,
) -> Result<Option<Versioned<String>>, RecordStoreError> {
    Ok(approved(store, name)?.filter(|approval| approval.value == fingerprint))
}

fn key(name: &str) -> Key {
    Key::from(format!("{REPLACEMENTS}{name}"))
}
