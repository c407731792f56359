//! `SharedList`, a copy-on-write list of strings. It keeps clones cheap for objects with long lists, such as the policy names in a
//! NodeReport.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Strings that clones share. In JSON it is a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedList(Arc<Vec<String>>);

impl SharedList {
    /// The strings, to change them in this clone only.
    pub fn to_mut(&mut self) -> &mut Vec<String> {
        Arc::make_mut(&mut self.0)
    }
}

impl Deref for SharedList {
    type Target = Vec<String>;

    fn deref(&self) -> &Vec<String> {
        &self.0
    }
}

impl From<Vec<String>> for SharedList {
    fn from(strings: Vec<String>) -> SharedList {
        SharedList(Arc::new(strings))
    }
}

impl Serialize for SharedList {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.as_slice().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SharedList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SharedList, D::Error> {
        Vec::deserialize(deserializer).map(SharedList::from)
    }
}
