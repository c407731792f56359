//! Recognizes a [ban](crate::blocks::ban) by its key and its value in the store, without decoding the whole object.
//!
//! A ban is a block that a program such as fail2ban owns. A store can have very many, so this shortcut matters.

use std::sync::LazyLock;

use serde::Deserialize;

use crate::blocks::ban::{Ban, owner_in_name};
use crate::labels::Labels;
use crate::meta::key::ResourceKey;
use crate::meta::kind::Kind;
use crate::object_meta::ObjectMeta;

/// The fields that decide whether a set is a ban. They are faster to decode than the whole object.
#[derive(Deserialize)]
struct Set {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    labels: Labels,
    annotations: Labels,
    finalizers: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Spec {
    nets: Vec<String>,
}

/// The name in the key under which a GlobalNetworkSet is stored.
pub fn name_in_key(key: &[u8]) -> Option<&str> {
    static SETS: LazyLock<String> = LazyLock::new(|| ResourceKey::prefix(Kind::GlobalNetworkSet, None));
    str::from_utf8(key.strip_prefix(SETS.as_bytes())?).ok()
}

/// Whether a key of the store is that of a block with an owner. Each ban has such a key.
pub fn has_owner(key: &[u8]) -> bool {
    name_in_key(key).and_then(owner_in_name).is_some()
}

/// The ban in a record of the store.
pub fn decode(key: &[u8], value: &[u8]) -> Option<Ban> {
    if !has_owner(key) {
        return None;
    }

    let Set { metadata, spec } = serde_json::from_slice(value).ok()?;
    let Metadata { labels, annotations, finalizers } = metadata;
    let metadata = ObjectMeta { labels, annotations, finalizers, ..ObjectMeta::named(name_in_key(key)?) };
    Ban::new(&metadata, &spec.nets)
}

/// Whether a record of the store is a ban with an end. A replica enforces such a ban at once, but writes it to its disk later.
pub fn is_timed_ban(key: &[u8], value: &[u8]) -> bool {
    decode(key, value).is_some_and(|ban| ban.end.is_some())
}
