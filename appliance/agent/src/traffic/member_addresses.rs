//! Keeps the addresses of all members, which tell the recorder a host of the cluster from a stranger. Each query for drops needs them on
//! every host, so they are calculated again only after a record about a host has changed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use appliance_cluster::records::{ADDRESSES, MEMBERS};
use appliance_registry::policy_cache::prepared::{self, CachedPolicy};
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Fatal, Key, Reader, Revision};

#[derive(Default)]
pub(super) struct MemberAddresses(Option<Calculated>);

struct Calculated {
    addresses: Arc<BTreeSet<IpAddr>>,
    /// The last revision for which the addresses are known to be right.
    revision: Revision,
    /// [`Reader::restores`] at the time of the calculation.
    restores: u64,
}

impl MemberAddresses {
    /// The addresses of all members, also those at their other networks. The call blocks.
    pub(super) fn current(&mut self, reader: &Reader) -> Result<Arc<BTreeSet<IpAddr>>, Fatal> {
        let endpoints = Key::from(ResourceKey::prefix(Kind::HostEndpoint, None));
        let prefixes = [Key::from(MEMBERS), Key::from(ADDRESSES), endpoints];
        let is_input = |key: &Key| prefixes.iter().any(|prefix| key.starts_with(prefix));

        if let Some(known) = &mut self.0
            && let Some((revision, events)) = reader.recent_events(known.revision)
            && known.restores == reader.restores()
            && !events.iter().any(|event| is_input(&event.key))
        {
            known.revision = revision;
            return Ok(Arc::clone(&known.addresses));
        }

        let restores = reader.restores();
        let (revision, records) = reader.list_several(&prefixes)?;
        let hosts = CachedPolicy::new(revision, records, &CachedPolicy::default(), prepared::now(reader));
        let addresses =
            Arc::new(hosts.policy.member_addresses().flat_map(|(_, addresses)| addresses).collect());

        self.0 = Some(Calculated { addresses: Arc::clone(&addresses), revision, restores });
        Ok(addresses)
    }
}

#[cfg(test)]
mod tests {
    use appliance_cluster::records::reported_addresses;
    use appliance_registry::testing::{TestRegistry, TwoHistories};
    use appliance_storage::{Author, Op};
    use serde_json::json;

    use super::*;

    fn report(node: &str, address: &str) -> Op {
        let value = json!({"interfaces": {"eth0": [address]}}).to_string().into_bytes();
        Op::Put { key: reported_addresses::key(node), value }
    }

    #[tokio::test]
    async fn only_a_record_about_a_host_causes_a_calculation() {
        let node = TestRegistry::start().await;
        let mut members = MemberAddresses::default();
        let mut current = || members.current(node.registry.reader()).unwrap();
        let write = |op| node.cluster.records.txn(Author::default(), Vec::new(), vec![op]);
        let name = &node.cluster.node_name;
        let first = current();

        node.put("GlobalNetworkPolicy", "web", json!({})).await;
        assert!(Arc::ptr_eq(&first, &current()));

        write(report(name, "192.0.2.1")).await.unwrap();
        assert!(current().contains(&[192, 0, 2, 1].into()));

        write(Op::Delete { key: reported_addresses::key(name) }).await.unwrap();
        assert_eq!(current(), first);

        node.put("HostEndpoint", "own", json!({"node": name, "expectedIPs": ["192.0.2.2"]})).await;
        assert!(current().contains(&[192, 0, 2, 2].into()));
    }

    #[test]
    fn restored_store_with_the_same_revision_gives_its_own_addresses() {
        let mut store = TwoHistories::begin_with(report("h1", "192.0.2.1"));
        let mut members = MemberAddresses::default();
        members.current(&store.reader()).unwrap();

        store.replace_by(report("h1", "192.0.2.2"));

        assert_eq!(*members.current(&store.reader()).unwrap(), [[192, 0, 2, 2].into()].into());
    }
}
