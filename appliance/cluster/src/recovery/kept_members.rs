//! Checks the arguments of `snapshot restore --keep-members`, with which the hosts in a snapshot join the restored cluster by themselves.
//!
//! The hosts authenticate with their old certificates. So the restored cluster needs the snapshot's certificate authority (CA), and the
//! *seal key* that decrypts the CA's private key. A host may have been stolen since the snapshot, so the operator can leave hosts out.
//! Those hosts count as removed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use appliance_protocol::snapshot::KeptHost;
use appliance_resources::compact::CompactSort;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::text;
use appliance_storage::{Key, SnapshotContents};

use crate::data_dir::files;
use crate::pki::ca_record::Authorities;
use crate::pki::seal::SealKey;
use crate::records::{self, ABSENT, CaRecord, MEMBERS, MemberRecord};
use crate::recovery::snapshot_ca::SnapshotCa;
use crate::recovery::{OperatorError, snapshot_file};

/// The operator's arguments, before they are checked.
pub struct KeepMembers {
    /// A copy of the file `pki/seal.key` of the old cluster.
    pub seal_key: PathBuf,
    /// The names of the hosts that may not return.
    pub leave_out: BTreeSet<String>,
}

/// The arguments after `KeepMembers::check` has compared them with the snapshot.
pub struct KeptMembers {
    /// The id of the cluster in the snapshot.
    pub(crate) cluster: String,
    pub(crate) seal: SealKey,
    pub(crate) leave_out: BTreeSet<String>,
    /// The hosts that may return, in the order of their names.
    pub hosts: Vec<KeptHost>,
}

impl KeepMembers {
    /// Checks the key and the names against the snapshot. `node_name` is the name of the host that restores it.
    pub fn check(&self, file: &Path, data_dir: &Path, node_name: &str) -> Result<KeptMembers, OperatorError> {
        let is_host = |key: &Key| [MEMBERS, ABSENT].iter().any(|prefix| key.starts_with(&Key::from(*prefix)));
        let SnapshotContents { info, records, .. } =
            snapshot_file::read(file, |key| is_host(key) || *key == records::ca_key())?;

        let ca = records.iter().find(|record| record.key == records::ca_key());
        let (Some(cluster), Some(ca)) = (info.cluster, ca) else {
            return Err(
                "the snapshot is from a version that had no members; restore it without --keep-members"
                    .into(),
            );
        };
        let seal = self.read_key(&records::decode(&ca.value)?, data_dir)?;

        let hosts = records.iter().filter(|record| is_host(&record.key));
        let mut hosts =
            Vec::from_iter(hosts.filter_map(|record| records::decode::<MemberRecord>(&record.value).ok()));
        hosts.retain(|host| host.name != node_name && !host.leaving);
        hosts.compact_sort_by(|one, other| one.name.cmp(&other.name));
        self.check_names(&hosts)?;

        hosts.retain(|host| !self.leave_out.contains(&host.name));
        let hosts = hosts.into_iter().map(|host| KeptHost { name: host.name, restricted: host.restricted });
        Ok(KeptMembers {
            cluster: cluster.to_string(),
            seal,
            leave_out: self.leave_out.clone(),
            hosts: hosts.collect(),
        })
    }

    /// Reads the seal key, and checks that it decrypts the snapshot's CA, and that no rotation has replaced that CA.
    fn read_key(&self, ca: &CaRecord, data_dir: &Path) -> Result<SealKey, OperatorError> {
        let shown = self.seal_key.display();
        let what = "--keep-members needs a copy of the file pki/seal.key from the data directory of a server";

        let bytes = files::read(&self.seal_key)?.ok_or_else(|| format!("{shown} does not exist. {what}"))?;
        let seal = text::decode(&bytes).ok().and_then(|text| SealKey::from_base64(&text).ok());
        let seal = seal.ok_or_else(|| format!("{shown} is no seal key. {what}"))?;

        if Authorities::unseal(ca, &seal).is_err() {
            return Err(format!(
                "{shown} does not fit the snapshot: it is from another cluster, or `ca rotate` has replaced the key between the two \
                 copies. Use the key that was saved with this snapshot, or restore without --keep-members"
            )
            .into());
        }
        let is_backup = true;
        if SnapshotCa::examine(data_dir, Some(ca), is_backup) == SnapshotCa::RotatedOut {
            return Err("`ca rotate` has replaced the CA of this snapshot, so the hosts no longer trust it. Use a newer snapshot, \
                        or restore without --keep-members"
                .into());
        }
        Ok(seal)
    }

    /// Refuses an unknown name in `--leave-out`. Otherwise a typing error would admit the host that the operator wanted to leave out.
    fn check_names(&self, hosts: &[MemberRecord]) -> Result<(), OperatorError> {
        let names = BTreeSet::from_iter(hosts.iter().map(|host| host.name.clone()));
        let Some(unknown) = self.leave_out.difference(&names).next() else { return Ok(()) };

        let names = if names.is_empty() { "none".to_owned() } else { first_names(&names, NAMED_MAX) };
        Err(format!("--leave-out {unknown}: the snapshot has no other host with this name; its other hosts are: {names}").into())
    }
}
