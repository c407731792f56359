//! Caches the records of all members for the periodic tasks of the leader, which would otherwise decode them in each pass.

use appliance_storage::{Key, Watcher};
use futures_util::FutureExt;

use crate::records::record_store::{RecordStore, RecordStoreError};
use crate::records::{MEMBERS, MemberRecord};

/// The last list, and a watch that was opened before that list was read.
#[derive(Default)]
pub struct MemberList(Option<(Watcher, Vec<MemberRecord>)>);

impl MemberList {
    /// The current records. They are read again only if the watch has reported a change.
    pub fn read(&mut self, store: &RecordStore) -> Result<&[MemberRecord], RecordStoreError> {
        self.0.take_if(|(watcher, _)| watcher.changed().now_or_never().is_some());
        let current = match self.0.take() {
            Some(unchanged) => unchanged,
            None => (store.reader().watch_from_now(Key::from(MEMBERS)), store.members_local()?),
        };
        Ok(&self.0.insert(current).1)
    }
}

#[cfg(test)]
mod tests {
    use appliance_storage::Op;
    use time::OffsetDateTime;

    use super::*;
    use crate::records::{MemberId, author, member_key, record_store};
    use crate::testing::TestMember;

    #[tokio::test]
    async fn list_follows_each_change_of_a_record() {
        let node = TestMember::start().await;
        let (store, id, mut list) = (&node.cluster.records, MemberId(7), MemberList::default());
        for name in [Some("new"), Some("renamed"), None] {
            let record = name.map(|name| MemberRecord::new(id, name, OffsetDateTime::UNIX_EPOCH));
            let change = match &record {
                Some(record) => record_store::put(member_key(id), record).expect("encodes"),
                None => Op::Delete { key: member_key(id) },
            };
            store.txn(author::node("n1", "test"), Vec::new(), vec![change]).await.expect("written");
            let listed = list.read(store).expect("a list").iter().find(|member| member.id == id);
            assert_eq!(listed, record.as_ref());
        }
    }
}
