//! Tests of the keys of a node with a real store and Raft log: restarts, crashes, upgrades and rotations.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use appliance_consensus::{Origin, Raft};
use appliance_storage::{Store, StoreOptions};
use tempfile::TempDir;
use time::OffsetDateTime;

use crate::pki::authority::IssueError;
use crate::pki::ca_record::Authorities;
use crate::pki::ca_rotation;
use crate::pki::keyring::{Keyring, KeyringError, KeyringOptions};
use crate::pki::node_keys::NodeSubject;
use crate::records::record_store::{self, RecordStore, Versioned};
use crate::records::{self, CaRecord, author};

/// A running node.
struct Node {
    records: RecordStore,
    keyring: Keyring,
    raft: Raft,
}

fn open_store(directory: &Path) -> Store {
    let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
    Store::open(&directory.join("store"), options).expect("the store opens")
}

fn options(directory: &Path, formed: bool) -> KeyringOptions<'_> {
    KeyringOptions {
        rights: None,
        data_dir: directory,
        cluster_id: "c0ffee",
        subject: NodeSubject::new(0xc0ffee, 1, "n1", &["10.0.0.1".parse().expect("host")]),
        formed,
        joined: false,
        server: "https://10.0.0.1:6443".to_owned(),
    }
}

/// Starts a node that has not written its new CA to the store yet. `formed` is false until the first start is complete.
fn start_without_authority(directory: &Path, formed: bool) -> Result<Node, KeyringError> {
    let store = open_store(directory);
    let reader = store.reader();
    let record = record_store::get_local(&reader, &records::ca_key())?;
    let keyring = Keyring::open(options(directory, formed), record.as_ref(), OffsetDateTime::now_utc())?;
    let config = appliance_consensus::Config::new(1, directory);
    let raft =
        appliance_consensus::start(config, store, Origin::NewCluster, Box::new(drop)).expect("raft starts");
    Ok(Node { records: RecordStore::new(raft.clone(), reader), keyring, raft })
}

async fn start(directory: &Path, formed: bool) -> Result<Node, KeyringError> {
    let node = start_without_authority(directory, formed)?;
    node.keyring.store_new_authority(&node.records, || author::node("n1", "test")).await?;
    Ok(node)
}

impl Node {
    fn record(&self) -> Versioned<CaRecord> {
        self.records.get_local(&records::ca_key()).expect("readable").expect("stored")
    }

    /// The key hash of the CA that clients see, and the node's certificate.
    fn certificates(&self) -> (String, String) {
        let keys = self.keyring.keys().borrow().clone();
        (keys.pin().expect("an authority"), keys.node.certificate.clone())
    }

    async fn put(&self, record: &CaRecord) {
        let op = record_store::put(records::ca_key(), record).expect("encodes");
        self.records.txn(author::node("n1", "test"), Vec::new(), vec![op]).await.expect("written");
    }

    async fn stop(self) {
        self.raft.stop().await;
    }
}

/// Path and content of every file below a directory.
fn contents(directory: &Path) -> Vec<(String, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("listed") {
        let path = entry.expect("entry").path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else if path.is_file() {
            found.push((path.display().to_string(), fs::read(&path).expect("read")));
        }
    }
    found
}

/// The files in `pki`.
fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory.join("pki")).expect("listed");
    let mut names: Vec<String> =
        entries.map(|entry| entry.expect("entry").file_name().into_string().expect("name")).collect();
    names.sort();
    names
}

fn temporary() -> TempDir {
    tempfile::tempdir().expect("tempdir")
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_keeps_all_keys_and_the_files_are_private() {
    let directory = temporary();
    let first = start(directory.path(), false).await.expect("made");
    let (certificates, files) = (first.certificates(), contents(&directory.path().join("pki")));
    first.stop().await;
    let expected = ["admin.crt", "admin.key", "ca.crt", "node.crt", "node.key", "seal.key"];
    assert_eq!(names(directory.path()), expected);
    for name in expected {
        let file = fs::metadata(directory.path().join("pki").join(name)).expect("metadata");
        assert_eq!(file.permissions().mode() & 0o777, 0o600, "{name}");
    }
    let kubeconfig = fs::read_to_string(directory.path().join("admin.kubeconfig")).expect("written");
    assert!(kubeconfig.contains("server: https://10.0.0.1:6443"), "{kubeconfig}");

    let second = start(directory.path(), true).await.expect("kept");
    assert_eq!(second.certificates(), certificates);
    assert_eq!(contents(&directory.path().join("pki")), files);
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn private_key_of_the_authority_is_not_on_disk_unencrypted() {
    let directory = temporary();
    let node = start(directory.path(), false).await.expect("made");
    let seal = node.keyring.seal().expect("a seal key");
    let authorities = Authorities::unseal(&node.record().value, &seal).expect("opens");
    let key = authorities.current.pem().key.clone();
    node.stop().await;
    // One line of the PEM text is enough to find it.
    let line = key.lines().nth(1).expect("a line").as_bytes().to_vec();
    let der = rcgen::KeyPair::from_pem(&key).expect("key").serialize_der();
    let raw_key = &der[36..68];
    let mut files = 0;
    for (path, bytes) in contents(directory.path()) {
        files += 1;
        assert!(!bytes.windows(line.len()).any(|window| window == line), "{path} contains the key as text");
        assert!(!bytes.windows(raw_key.len()).any(|window| window == raw_key), "{path} contains the key");
    }
    assert!(files > 8, "the search found only {files} files");
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_during_the_first_start_never_leads_to_two_authorities() {
    let directory = temporary();
    let before = start_without_authority(directory.path(), false).expect("made");
    let first = before.certificates();
    assert_eq!(names(directory.path()), ["seal.key"], "no certificate yet");
    before.stop().await;

    let crashed = start(directory.path(), false).await.expect("replaced");
    let second = crashed.certificates();
    assert_ne!(first.0, second.0);
    crashed.stop().await;
    // A crash after the authority was stored and before the files were written.
    for name in ["ca.crt", "node.crt", "node.key", "admin.crt", "admin.key"] {
        fs::remove_file(directory.path().join("pki").join(name)).expect("removed");
    }
    let third = start(directory.path(), false).await.expect("found");
    assert_eq!(third.certificates().0, second.0, "the same authority");
    assert_eq!(third.record().value.generation, 1);
    third.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_certificate_is_replaced_but_not_without_the_seal_key() {
    let directory = temporary();
    let first = start(directory.path(), false).await.expect("made");
    let before = first.certificates();
    first.stop().await;
    fs::write(directory.path().join("pki/node.crt"), "garbage").expect("write");
    let again = start(directory.path(), true).await.expect("replaced");
    assert_eq!(again.certificates().0, before.0);
    assert_ne!(again.certificates().1, before.1);
    again.stop().await;

    fs::remove_file(directory.path().join("pki/seal.key")).expect("removed");
    let replica = start(directory.path(), true).await.expect("starts, because it may be a replica");
    assert!(replica.keyring.seal().is_none());
    let hosts = ["10.0.0.2".parse().expect("host")];
    replica.keyring.set_addresses(&hosts, "https://10.0.0.2:6443".to_owned());
    let renewed = replica.keyring.renew(&replica.record(), OffsetDateTime::now_utc());
    assert!(matches!(renewed, Err(KeyringError::Issue(IssueError::NoKey))), "{renewed:?}");
    replica.stop().await;
    fs::write(directory.path().join("pki/seal.key"), "x").expect("write");
    let error = start_without_authority(directory.path(), true).err().expect("refused").to_string();
    assert!(error.contains("invalid seal key"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn flipped_bit_in_a_certificate_or_key_is_repaired() {
    let directory = temporary();
    start(directory.path(), false).await.expect("made").stop().await;
    for name in ["ca.crt", "node.crt", "node.key", "admin.crt", "admin.key"] {
        for bit in [0x01, 0x80] {
            let path = directory.path().join("pki").join(name);
            let mut bytes = fs::read(&path).expect("read");
            let middle = bytes.len() / 2;
            bytes[middle] ^= bit;
            fs::write(&path, &bytes).expect("written");
            let node =
                start(directory.path(), true).await.unwrap_or_else(|error| panic!("{name} {bit}: {error}"));
            assert_ne!(fs::read(&path).expect("read"), bytes, "{name} {bit}");
            node.stop().await;
        }
    }
    let path = directory.path().join("pki/seal.key");
    let mut bytes = fs::read(&path).expect("read");
    bytes[0] ^= 0x80;
    fs::write(&path, bytes).expect("written");
    let error = start_without_authority(directory.path(), true).err().expect("refused").to_string();
    assert!(error.contains("invalid seal key"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_its_certificate_and_authority_creates_no_new_authority() {
    let directory = temporary();
    fs::create_dir(directory.path().join("pki")).expect("made");
    let seal = crate::pki::seal::SealKey::generate().expect("randomness").to_base64();
    fs::write(directory.path().join("pki/seal.key"), seal).expect("write");
    let error = start_without_authority(directory.path(), true).err().expect("refused").to_string();
    assert!(error.contains("member replace"), "{error}");
    assert_eq!(names(directory.path()), ["seal.key"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_node_without_the_seal_key_gets_a_new_authority() {
    let directory = temporary();
    let first = start(directory.path(), false).await.expect("made");
    let old = first.certificates();
    first.stop().await;
    fs::remove_dir_all(directory.path().join("pki")).expect("removed");
    let restored = start(directory.path(), false).await.expect("replaced");
    assert_ne!(restored.certificates().0, old.0);
    restored.stop().await;
    let next = start(directory.path(), true).await.expect("starts with the new CA");
    next.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_step_of_a_rotation_changes_the_tls_configurations() {
    let directory = temporary();
    let node = start(directory.path(), false).await.expect("made");
    let (mut api, mut peers) = (node.keyring.api_tls(), node.keyring.peer_tls());
    let now = OffsetDateTime::now_utc();
    let before = node.certificates();
    let seal = node.keyring.seal().expect("a seal key");
    let mut record = ca_rotation::begin(&node.record().value, "c0ffee", &seal, now).expect("begins");
    for _ in 0..2 {
        node.put(&record).await;
        api.mark_unchanged();
        peers.mark_unchanged();
        node.keyring.renew(&node.record(), now).expect("renewed");
        assert!(api.has_changed().expect("open") && peers.has_changed().expect("open"), "{:?}", record.phase);
        assert!(
            node.keyring.renew(&node.record(), now).expect("renewed").is_empty(),
            "nothing more to renew"
        );
        record = ca_rotation::advance(&record, &[], false).expect("advances");
    }
    let after = node.certificates();
    assert_eq!(after.0, before.0, "clients see the same CA");
    assert_ne!(after.1, before.1);
    node.put(&record).await;
    node.stop().await;

    let node = start(directory.path(), true).await.expect("starts");
    assert_eq!(node.certificates(), after);
    assert!(names(directory.path()).contains(&"api.crt".to_owned()));
    let finished = ca_rotation::finish(&node.record().value, &[], false).expect("finishes");
    node.put(&finished).await;
    node.keyring.renew(&node.record(), now).expect("renewed");
    assert!(!names(directory.path()).contains(&"api.crt".to_owned()));
    assert_ne!(node.certificates().0, before.0);
    node.stop().await;
}
