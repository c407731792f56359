//! The records of all members, for the periodic tasks of the leader. They are decoded again only after a change.

use appliance_storage::{Key, Watcher};
use futures_util::FutureExt;

use crate::records::record_store::{RecordStore, RecordStoreError};
use crate::records::{MEMBERS, MemberRecord};

/// The last list, and a watch from before it.
#[derive(Default)]
pub(super) struct MemberList(Option<(Watcher, Vec<MemberRecord>)>);

impl MemberList {
    pub(super) fn read(&mut self, store: &RecordStore) -> Result<&[MemberRecord], RecordStoreError> {
        self.0.take_if(|(watcher, _)| watcher.changed().now_or_never().is_some());
        let current = match self.0.take() {
            Some(unchanged) => unchanged,
            None => (store.reader().watch_from_now(Key::from(MEMBERS)), store.members_local()?),
        };
        Ok(&self.0.insert(current).1)
    }
}
