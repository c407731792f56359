//! Replaces the data of a node by a new cluster with one member, from a snapshot. Both `snapshot restore` and `recover` end here: the first
//! with a backup, the second with the node's own current data.
//!
//! The new cluster has its own id, so members of the old one cannot connect to it. Its revisions start far above those of the old one, so
//! clients cannot mistake one revision for the other. The old members become *absent* hosts, which can join again.

use std::path::Path;

use appliance_consensus::{Config as RaftConfig, offline};
use appliance_protocol::snapshot::Restored;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{
    Command, Key, NewCluster, Op, Outcome, Record, SnapshotInfo, Store, StoreOptions, inspect,
    write_new_cluster,
};
use time::OffsetDateTime;

use crate::data_dir::layout;
use crate::data_dir::node_identity::{self, NodeIdentity};
use crate::pki::key_files::KeyFiles;
use crate::records::record_store::{self, RecordStoreError};
use crate::records::{
    self, CaRecord, MemberId, MemberRecord, RemovedRecord, TokenRecord, audit, author, origins,
    retired_tokens,
};
use crate::recovery::kept_members::KeptMembers;
use crate::recovery::snapshot_ca::SnapshotCa;
use crate::recovery::staging::Staging;
use crate::recovery::{OperatorError, revision_floor};

/// The first snapshot of the new cluster, from which the store is built.
const FIRST_SNAPSHOT: &str = "beginning.snapshot";

/// Members or tokens in one transaction.
const BATCH_MAX: usize = 128;

/// No `admin.kubeconfig` has this generation, so a record with it makes all copies invalid.
const REVOKED_GENERATION: u32 = u32::MAX / 2;

/// The parameters of the new cluster.
pub(crate) struct RecoveryPlan<'a> {
    pub(crate) data_dir: &'a Path,
    /// The only member.
    pub(crate) identity: &'a NodeIdentity,
    /// The member that had the data directory before.
    pub(crate) predecessor: Option<MemberId>,
    /// The number of revisions to skip.
    pub(crate) revision_jump: u64,
    /// Whether the snapshot is a backup, and not the current data of this node. Tokens and certificates may have been
    /// revoked after a backup, so their records are deleted, and the CA is checked.
    pub(crate) is_backup: bool,
    /// Whether the node has only the name of its host. Endpoints belong to a node by name, so a wrong name would open
    /// the host.
    pub(crate) is_default_name: bool,
    /// The hosts that may return by themselves after a restore with `--keep-members`.
    pub(crate) kept: Option<&'a KeptMembers>,
}

impl RecoveryPlan<'_> {
    /// Builds the new data in `staging`, and puts it in place.
    pub(crate) fn run(&self, snapshot: &Path, staging: Staging) -> Result<Restored, OperatorError> {
        let now = OffsetDateTime::now_utc();
        let (info, ca) = self.build(snapshot, staging.path(), now)?;
        let has_new_authority = ca != SnapshotCa::Kept;
        let quarantine = staging.commit(has_new_authority, now)?;
        let tokens = match self.is_backup {
            false => "kept",
            true => {
                "deleted, because they may have been revoked after the backup: create join tokens and kubeconfigs again"
            }
        };
        Ok(Restored {
            cluster: self.identity.cluster_id.clone(),
            member: self.identity.member_id.to_string(),
            node: self.identity.node_name.clone(),
            revision: info.revision.0,
            records: info.records,
            authority: ca.describe().to_owned(),
            has_new_authority,
            tokens: tokens.to_owned(),
            data_dir: self.data_dir.display().to_string(),
            kept_hosts: self.kept.map(|kept| kept.hosts.clone()),
            quarantine: quarantine.map(|path| path.display().to_string()),
        })
    }

    /// Builds store, log and identity in an empty directory.
    fn build(
        &self,
        snapshot: &Path,
        directory: &Path,
        now: OffsetDateTime,
    ) -> Result<(SnapshotInfo, SnapshotCa), OperatorError> {
        // Rewrite the snapshot for the new cluster, and load it into a new store.
        let first_snapshot = directory.join(FIRST_SNAPSHOT);
        let cluster = self.identity.store_cluster();
        let origin = inspect(snapshot)?;
        let parameters = NewCluster {
            cluster,
            applied: origin.applied.max(1),
            above: revision_floor::find(self.data_dir, now),
            revision_jump: self.revision_jump,
            without: self.left_out(),
        };
        let info = write_new_cluster(snapshot, &first_snapshot, &parameters)?;

        let options = StoreOptions { cluster: Some(cluster), ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(&directory.join(layout::STORE), options)?;
        store.restore_from(&first_snapshot)?;
        if self.is_default_name {
            let (_, nodes) = store.reader().list(&Key::from(ResourceKey::prefix(Kind::Node, None)))?;
            check_node_exists(&nodes, &self.identity.node_name)?;
        }

        // Adapt the records of the old cluster.
        let ca = match self.kept {
            Some(kept) => self.keep_members(kept, &mut store, directory)?,
            None => self.delete_unusable_ca(&mut store)?,
        };
        if !self.is_backup
            && let Some(old) = &self.identity.recovered_from
        {
            // The other hosts follow by themselves. One that has enforced a later change must keep it.
            let last_revision = record_store::put(records::origin_key(old), &origin.revision.0)?;
            self.apply(&mut store, "the last revision of the old cluster", vec![last_revision])?;
        }
        self.retire_members(&mut store, now)?;

        // If the store is damaged later, it is repaired from its newest snapshot and the log. The log begins after
        // these entries, so the snapshot must contain them.
        store.export()?;
        store.checkpoint()?;
        let applied = store.applied_index();
        drop(store);

        let raft = RaftConfig::new(self.identity.member_id.0, directory);
        offline::create_log(&RaftConfig { cluster: self.identity.log_cluster(), ..raft }, applied)?;

        let identity = self.identity.clone();
        let identity = match ca {
            SnapshotCa::Kept => identity.with_log(),
            // A founder creates a new CA at its first start.
            SnapshotCa::KeyMissing | SnapshotCa::RotatedOut | SnapshotCa::OtherCluster => {
                identity.into_founder()
            }
        };
        node_identity::save(directory, &identity)?;
        Ok((info, ca))
    }

    /// Prepares the return of the old hosts: keeps the CA, and makes each host compare its rules with the restored ones. The tokens of the
    /// snapshot are revoked, so a device that comes with one is refused and reported.
    fn keep_members(
        &self,
        kept: &KeptMembers,
        store: &mut Store,
        directory: &Path,
    ) -> Result<SnapshotCa, OperatorError> {
        KeyFiles::open(directory)?.save_seal(&kept.seal)?;
        self.apply(store, "the hosts of the old cluster", vec![origins::put_unknown(&kept.cluster)?])?;

        let (_, tokens) =
            store.reader().list_several(&[records::TOKENS, records::RETIRED_TOKENS].map(Key::from))?;
        for batch in tokens.chunks(BATCH_MAX) {
            let mut then = Vec::new();
            for record in batch {
                then.extend(retired_tokens::revoke(&records::decode::<TokenRecord>(&record.value)?)?);
            }
            self.apply(store, "tokens of the old cluster", then)?;
        }
        Ok(SnapshotCa::Kept)
    }

    /// Decides whether the new cluster can keep the CA of the snapshot, and deletes its record otherwise.
    fn delete_unusable_ca(&self, store: &mut Store) -> Result<SnapshotCa, OperatorError> {
        let key = records::ca_key();
        let stored = store.reader().get(&key)?;
        let ca = match stored.as_ref().map(|record| records::decode::<CaRecord>(&record.value)) {
            Some(Err(_)) => SnapshotCa::KeyMissing,
            record => {
                SnapshotCa::examine(self.data_dir, record.and_then(Result::ok).as_ref(), self.is_backup)
            }
        };
        if stored.is_some() && ca != SnapshotCa::Kept {
            self.apply(store, "the CA of the snapshot cannot be used", vec![Op::Delete { key }])?;
        }
        Ok(ca)
    }

    /// Makes the members of the old cluster absent hosts, which can join again or be removed.
    fn retire_members(&self, store: &mut Store, now: OffsetDateTime) -> Result<(), OperatorError> {
        let (_, stored) = store.reader().list_several(&[records::MEMBERS, records::ABSENT].map(Key::from))?;
        for batch in stored.chunks(BATCH_MAX) {
            let mut then = Vec::new();
            for record in batch {
                let retired =
                    records::decode(&record.value).ok().map(|host| self.retire(host, now)).transpose()?;
                // The old record is deleted, unless the new one overwrites it because the host was absent already.
                if retired.as_ref().is_none_or(|put| *put.key() != record.key) {
                    then.push(Op::Delete { key: record.key.clone() });
                }
                then.extend(retired);
            }
            self.apply(store, "members of the old cluster", then)?;
        }

        let action =
            if self.is_backup { "restored the cluster from a snapshot" } else { "recovered the cluster" };
        self.apply(store, "", vec![audit::entry(action)?])
    }

    /// The write that turns an old member into an absent host. A member that cannot return gets a tombstone instead: this host itself, one
    /// that was leaving, and one that the operator has left out.
    fn retire(&self, mut host: MemberRecord, now: OffsetDateTime) -> Result<Op, RecordStoreError> {
        // An unrestricted host may have got the seal key after the backup.
        if self.is_backup && !host.restricted {
            host.keyless = false;
        }

        let has_name = host.name == self.identity.node_name;
        let is_left_out = self.kept.is_some_and(|kept| kept.leave_out.contains(&host.name));
        let is_predecessor = Some(host.id) == self.predecessor;
        let cannot_return = has_name || host.leaving || is_left_out || is_predecessor;
        if !cannot_return {
            // Its kubeconfig may have been revoked after the backup.
            if self.kept.is_some() {
                host.admin_generation = REVOKED_GENERATION;
            }
            return record_store::put(records::absent_key(host.id), &host);
        }

        // Copies of this host's kubeconfig stay valid. After a backup, the name may belong to a host that was removed.
        let is_this_host = is_predecessor || (has_name && !self.is_backup && !host.leaving);
        let successor = is_this_host.then_some(self.identity.member_id);
        record_store::put(
            records::removed_key(host.id),
            &RemovedRecord { successor, ..RemovedRecord::of(&host, "a recovery", now) },
        )
    }

    /// The prefixes that the new cluster does not take from the snapshot: the names of the old members, trials, the archive, the records
    /// that every node writes again after its start, and after a backup the credentials.
    ///
    /// The records of removed members stay: with the old CA, the certificates of removed hosts are still valid.
    fn left_out(&self) -> Vec<Key> {
        let mut prefixes = vec![records::NAMES, records::SILENT, records::OPEN_TRIAL, records::ARCHIVE];
        if self.is_backup {
            prefixes.extend([records::CREDENTIALS, records::REPLACEMENTS]);
        }
        if self.is_backup && self.kept.is_none() {
            prefixes.extend([records::TOKENS, records::RETIRED_TOKENS, records::ORIGINS]);
        }

        // No host enforces the open trial of the old cluster, and the history begins again.
        let kinds = [Kind::NodeReport, Kind::ClusterInformation, Kind::Trial];
        let of_kinds = kinds.map(|kind| Key::from(ResourceKey::prefix(kind, None)));
        prefixes.into_iter().map(Key::from).chain(of_kinds).collect()
    }

    /// Applies operations directly to the new store, which has no Raft yet.
    fn apply(&self, store: &mut Store, reason: &str, then: Vec<Op>) -> Result<(), OperatorError> {
        let author = author::node(&self.identity.node_name, reason);
        let command = Command::Txn { author, compare: Vec::new(), then, otherwise: Vec::new() };
        match store.apply(&[(store.applied_index() + 1, Some(command))])?.pop() {
            Some(Outcome::Refused { reason }) => Err(reason.into()),
            _ => Ok(()),
        }
    }
}

/// Refuses a node that the snapshot does not contain, unless it contains no nodes.
pub(super) fn check_node_exists(records: &[Record], name: &str) -> Result<(), OperatorError> {
    let keys = records.iter().filter_map(|record| record.key.as_str().and_then(ResourceKey::parse));
    let names: Vec<String> = keys.filter(|key| key.kind == Kind::Node).map(|key| key.name).collect();
    if names.is_empty() || names.iter().any(|known| known == name) {
        return Ok(());
    }
    Err(format!(
        "the snapshot has no node {name:?}, which is the name of this host, so no policy would apply to this host. \
         Name its node with --node-name; the snapshot has {}",
        names.join(", ")
    )
    .into())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::records::MemberId;

    #[test]
    fn removed_members_stay_removed_in_a_new_cluster() {
        let directory = tempfile::tempdir().expect("tempdir");
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(&directory.path().join("old"), options).expect("opens");
        let put = |key: Key| Op::Put { key, value: b"{}".to_vec() };
        let keys = [
            records::removed_key(MemberId(7)),
            records::member_key(MemberId(8)),
            records::name_key("n2"),
            records::credential_key("c"),
            Key::from(records::OPEN_TRIAL),
            Key::from(ResourceKey::global(Kind::Trial, "t").path()),
        ];
        let command = Command::Txn {
            author: author::node("n1", "test"),
            compare: Vec::new(),
            then: keys.map(put).to_vec(),
            otherwise: Vec::new(),
        };
        store.apply(&[(1, Some(command))]).expect("applied");
        let file = directory.path().join("old.snapshot");
        store.snapshot().expect("taken").save(&file).expect("saved");

        let new = directory.path().join("new");
        fs::create_dir(&new).expect("made");
        let identity =
            NodeIdentity::founder("c0ffee".repeat(6)[..32].to_owned(), MemberId(9), "n1".to_owned());
        let plan = RecoveryPlan {
            predecessor: None,
            data_dir: &new,
            identity: &identity,
            revision_jump: 1_000,
            is_backup: true,
            is_default_name: false,
            kept: None,
        };
        plan.build(&file, &new, OffsetDateTime::now_utc()).expect("built");
        let options = StoreOptions {
            cluster: Some(identity.store_cluster()),
            ballast_bytes: 0,
            ..StoreOptions::default()
        };
        let store = Store::open(&new.join(layout::STORE), options).expect("opens");
        let count = |prefix: &str| store.reader().list(&Key::from(prefix)).expect("read").1.len();
        let counts = [records::REMOVED, records::MEMBERS, records::NAMES, records::CREDENTIALS].map(count);
        assert_eq!(counts, [1, 0, 0, 0]);
        let trials = [records::OPEN_TRIAL, &ResourceKey::prefix(Kind::Trial, None)].map(count);
        assert_eq!(trials, [0, 0], "no trial is open in a new cluster");
    }
}
