//! For tests: the only member of a cluster, with a real store and a real log in a temporary directory.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use appliance_consensus::Raft;
use appliance_storage::{Store, StoreOptions};
use tempfile::TempDir;
use time::OffsetDateTime;

use crate::data_dir::node_identity::{self, NodeIdentity};
use crate::housekeeping_clock::HousekeepingClock;
use crate::members::cluster_handle::ClusterHandle;
use crate::members::raise_feature_level::raise_without_unreachable;
use crate::pki::keyring::{Keyring, KeyringOptions};
use crate::pki::node_keys::NodeSubject;
use crate::records::record_store::RecordStore;
use crate::records::{MemberId, author};
use crate::recovery::restore;
use crate::restart::Restart;
use crate::status::alarms::Alarms;
use crate::status::node_reports::NodeReports;

const CLUSTER: &str = "00000000000000000000000000000001";

pub struct TestMember {
    pub raft: Raft,
    pub cluster: ClusterHandle,
    /// The data directory, which is deleted when the last clone is dropped.
    pub dir: Arc<TempDir>,
}

impl TestMember {
    /// A new cluster with its certificate authority.
    pub async fn start() -> TestMember {
        TestMember::new(false).with_authority().await
    }

    /// A new cluster with the data of a snapshot.
    pub async fn restored(snapshot: &Path) -> TestMember {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let options = restore::Options {
            file: snapshot.to_owned(),
            data_dir: dir.path().to_owned(),
            node_name: Some("n1".to_owned()),
            revision_jump: 1_000_000,
            keep_members: None,
        };
        restore::restore(&options).expect("the snapshot is restored");
        let identity = node_identity::load(dir.path()).expect("a readable file").expect("an identity");
        TestMember::open(dir, &identity).with_authority().await
    }

    async fn with_authority(self) -> TestMember {
        let ClusterHandle { keyring, records, .. } = &self.cluster;
        let author = || author::node("n1", "default objects");
        keyring.store_new_authority(records, author).await.expect("the authority is stored");
        self
    }

    /// A node that was removed from its cluster, with an empty store.
    pub async fn removed() -> TestMember {
        let member = TestMember::new(true);
        member.raft.wait_status(|status| status.removed).await.expect("raft runs");
        member
    }

    fn new(removed: bool) -> TestMember {
        let mut identity = NodeIdentity::founder(CLUSTER.to_owned(), MemberId(1), "n1".to_owned());
        identity.removed = removed;
        TestMember::open(tempfile::tempdir().expect("a temporary directory"), &identity)
    }

    fn open(dir: TempDir, identity: &NodeIdentity) -> TestMember {
        let (member, removed) = (identity.member_id, identity.removed);
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let store = Store::open(&dir.path().join("store"), options).expect("the store opens");
        let reader = store.reader();

        let options = KeyringOptions {
            data_dir: dir.path(),
            cluster_id: &identity.cluster_id,
            subject: NodeSubject::new(identity.cluster_number(), member.0, "n1", &[]),
            rights: None,
            formed: false,
            joined: false,
            server: "https://127.0.0.1:6443".to_owned(),
        };
        let keyring = Keyring::open(options, None, OffsetDateTime::now_utc()).expect("keys");

        let config = appliance_consensus::Config {
            removed,
            cluster: identity.log_cluster(),
            ..appliance_consensus::Config::new(member.0, dir.path())
        };
        let raft = appliance_consensus::start(
            config,
            store,
            appliance_consensus::Origin::NewCluster,
            Box::new(drop),
        )
        .expect("raft starts");

        let keyring = Arc::new(keyring);
        let cluster = ClusterHandle {
            entry: None,
            records: RecordStore::new(raft.clone(), reader.clone()),
            keyring,
            alarms: Alarms::default(),
            silence_clock: Default::default(),
            housekeeping_clock: HousekeepingClock::new(reader.clone()),
            transport: appliance_consensus::transport::TransportStatus::default(),
            cluster_id: identity.cluster_id.clone(),
            member,
            node_name: "n1".to_owned(),
            restart: Restart::default(),
            tick: Duration::from_millis(100),
            replace_after: None,
            replica_only: false,
            site: String::new(),
            hardware: String::new(),
            recovered_from: None,
            reports: NodeReports::new(dir.path(), member),
            removed,
            restricted: false,
            api_port: Some(6443),
            always_open: tokio::sync::watch::channel(Default::default()).1,
            data_dir: dir.path().to_owned(),
        };
        TestMember { raft, cluster, dir: Arc::new(dir) }
    }
}

/// Gives the cluster the highest feature level.
pub async fn upgrade(cluster: &ClusterHandle) {
    raise_without_unreachable(cluster, &author::node("n1", "upgrade"), |_| true).await.expect("raised");
}
