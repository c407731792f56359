//! Reads the part of the policy that can allow a connection of this host, at the revision that its kernel enforces. The recorder of traffic
//! uses it to find the rule behind a flow.
//!
//! This part lacks the policies and the settings of other hosts, and has only those of their endpoints that its rules select. It also lacks
//! blocks and PolicyTests, which allow nothing and can be large. So the memory of a replica does not grow with the cluster.

use std::sync::Arc;

use appliance_cluster::records::NETWORKS;
use appliance_resources::node_configuration::is_setting_of_other_node;
use appliance_resources::{AnyResource, Kind, ResourceKey};
use appliance_storage::{Fatal, Key, Reader, Record, Revision};
use tokio::runtime::Handle;

use super::other_hosts::OtherHosts;
use super::prepared::{self, CachedPolicy, object_key};
use crate::bans::records::has_owner;
use crate::history::History;
use crate::stored;

/// Which part of the policy a host needs.
pub struct HostScope {
    pub node: String,
    pub revision: Revision,
    /// Whether the caller adds rules or changes labels, so that any endpoint can be selected.
    pub needs_all_endpoints: bool,
    /// Whether an object is a policy for other hosts only.
    pub is_excluded: Box<dyn Fn(&ResourceKey) -> bool + Send>,
}

pub struct HostPolicy {
    /// Later copies share its objects for as long as the caller holds it.
    pub prepared: Arc<CachedPolicy>,
    /// The staged policies, which the hosts do not enforce.
    pub staged: Vec<AnyResource>,
}

impl HostPolicy {
    /// Reads the policy, and decodes only the objects that `base` lacks. The call blocks.
    pub(super) fn read(
        reader: &Reader,
        history: &History,
        scope: HostScope,
        base: &CachedPolicy,
    ) -> Result<HostPolicy, Fatal> {
        let HostScope { node, revision, needs_all_endpoints, is_excluded } = scope;
        let own_node = node.clone();
        let is_for_others =
            move |key: ResourceKey| is_excluded(&key) || is_setting_of_other_node(&key, &own_node);
        let is_wanted = move |key: &Key| !has_owner(key) && !object_key(key).is_some_and(&is_for_others);

        let restores = reader.restores();
        let known = |key: &Key| base.reusable(key, restores);
        let (current, mut records) = reader.list_again(&prefixes(), &is_wanted, known)?;
        if current > revision {
            // If the history no longer has the revision, the current policy is the nearest one.
            let earlier = history.rewind(records.clone(), prefixes(), is_wanted, revision);
            records = Handle::current().block_on(earlier).unwrap_or(records);
        }

        records.retain(|record| !stored::is_block(&record.key, &record.value));
        let staged = records.iter().filter_map(decode_staged).collect();

        let other_hosts =
            if needs_all_endpoints { OtherHosts::default() } else { OtherHosts::take(&mut records, &node) };
        let now = prepared::now(reader);
        let mut cached = CachedPolicy::new(revision, records, base, now);

        // Only the rules of this host tell which of the other endpoints it needs.
        let selected = other_hosts.selected_by(&cached.policy);
        if !selected.is_empty() {
            cached = CachedPolicy::new(revision, [cached.list(), selected].concat(), &cached, now);
        }

        cached.restores = restores;
        Ok(HostPolicy { prepared: Arc::new(cached), staged })
    }
}

/// The prefixes of the records that a host reads: those of the complete policy without PolicyTests and networks, and the staged policies.
fn prefixes() -> Vec<Key> {
    let prefix = |kind| Key::from(ResourceKey::prefix(kind, None));
    let mut prefixes = prepared::prefixes();
    // The host reads its own network from the kernel, and needs no other.
    prefixes.retain(|other| *other != prefix(Kind::PolicyTest) && *other != Key::from(NETWORKS));
    prefixes.extend([Kind::StagedGlobalNetworkPolicy, Kind::StagedNetworkPolicy].map(prefix));
    prefixes
}

fn decode_staged(record: &Record) -> Option<AnyResource> {
    let key = ResourceKey::parse(record.key.as_str()?).filter(|key| key.kind.enforced_kind().is_some())?;
    stored::decode(&key, &record.value).ok()
}
