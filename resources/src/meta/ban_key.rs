//! Recognizes a [ban](crate::blocks::ban) by its key in the store, without decoding it.

use std::sync::LazyLock;

use crate::blocks::ban::owner_in_name;
use crate::meta::key::ResourceKey;
use crate::meta::kind::Kind;

/// The name in the key under which a GlobalNetworkSet is stored.
pub fn name_in_key(key: &[u8]) -> Option<&str> {
    static SETS: LazyLock<String> = LazyLock::new(|| ResourceKey::prefix(Kind::GlobalNetworkSet, None));
    str::from_utf8(key.strip_prefix(SETS.as_bytes())?).ok()
}

/// Whether a key of the store is that of a block with an owner. Each ban has such a key.
pub fn has_owner(key: &[u8]) -> bool {
    name_in_key(key).and_then(owner_in_name).is_some()
}
