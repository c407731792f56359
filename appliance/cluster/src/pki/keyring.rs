//! The current keys of the running node. TLS gets new keys without a restart.
//! The *seal key* decrypts the private key of the certificate authority, which is in the store.
//!
//! The first node of a new cluster creates the certificate authority (CA) in these steps:
//!
//! 1. It writes the seal key to disk.
//! 2. It creates the CA and its own certificates in memory.
//! 3. It writes the CA to the store, on the condition that the store has none.
//! 4. It writes the certificates to disk.
//!
//! After a crash before step 3, the next start creates another CA, because no client has seen the first one. After a
//! later crash, the next start finds the CA in the store. In a formed cluster a missing CA means lost data, so the
//! node creates no second CA.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use appliance_consensus::transport::PeerTls;
use appliance_protocol::kubeconfig::{NewCredentials, write_kubeconfig};
use appliance_storage::{Author, Compare};
use rustls::ServerConfig;
use time::OffsetDateTime;
use tokio::sync::watch;

use crate::address::Host;
use crate::data_dir::files::{self, FileError};
use crate::data_dir::layout;
use crate::pki::authority::{Authority, IssueError};
use crate::pki::ca_record::{self, Authorities, CaError};
use crate::pki::key_files::{KeyFiles, KeyFilesError};
use crate::pki::node_keys::{NodeKeys, NodeSubject, Rights};
use crate::pki::renewal;
use crate::pki::seal::{SealError, SealKey};
use crate::pki::tls::{self, TlsError};
use crate::records::record_store::{self, RecordStore, RecordStoreError, TxnResult, Versioned};
use crate::records::{self, CaRecord};
use crate::retry::Retry;

/// For the first write of the CA, which needs an elected leader.
const STORE_RETRY: Retry = Retry { timeout: Duration::from_secs(10), pause: Duration::from_millis(100) };

/// Why the node has no usable keys.
#[derive(Debug, thiserror::Error)]
pub enum KeyringError {
    #[error(transparent)]
    Files(#[from] KeyFilesError),
    #[error(transparent)]
    Kubeconfig(#[from] FileError),
    #[error(
        "the certificate of this node in {directory} is missing or damaged, and this host cannot issue a new one. {}",
        tls::NEW_CERTIFICATE
    )]
    Lost { directory: PathBuf },
    #[error("cannot create the seal key: {0}")]
    Seal(#[from] SealError),
    #[error(transparent)]
    Ca(#[from] CaError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot read or write the CA in the store: {0}")]
    Records(#[from] RecordStoreError),
}

pub struct KeyringOptions<'a> {
    pub data_dir: &'a Path,
    pub cluster_id: &'a str,
    pub subject: NodeSubject,
    /// From this member's record, if it has received that.
    pub rights: Option<Rights>,
    /// Whether the cluster has a CA already.
    pub formed: bool,
    /// Whether this node joined an existing cluster.
    pub joined: bool,
    /// `https://host:port` of this node, for `admin.kubeconfig`.
    pub server: String,
}

/// The node's keys.
pub struct Keyring {
    files: KeyFiles,
    /// The key that decrypts the CA's private key in the store. Only the members of the Raft group have it.
    seal: Mutex<Option<SealKey>>,
    subject: Mutex<NodeSubject>,
    server: Mutex<String>,
    kubeconfig: PathBuf,
    /// A CA that is not in the store yet.
    new_authority: Mutex<Option<Authority>>,
    keys: watch::Sender<Arc<NodeKeys>>,
    api_tls: watch::Sender<Arc<ServerConfig>>,
    peer_tls: watch::Sender<PeerTls>,
}

impl std::fmt::Debug for Keyring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keyring")
            .field("files", &self.files)
            .field("subject", &self.subject)
            .finish_non_exhaustive()
    }
}

impl Keyring {
    /// Loads the keys, and creates or renews them if necessary.
    ///
    /// `record` is the CA in the store. A node that has just joined or was reseeded has not received it yet.
    pub fn open(
        options: KeyringOptions<'_>,
        record: Option<&Versioned<CaRecord>>,
        now: OffsetDateTime,
    ) -> Result<Keyring, KeyringError> {
        let KeyringOptions { data_dir, cluster_id, mut subject, rights, formed, joined, server } = options;
        let files = KeyFiles::open(data_dir)?;
        let old = files.load()?;
        subject.rights = rights.or(old.as_ref().map(NodeKeys::rights)).unwrap_or_default();

        // The cluster has a CA in its store, even if this node has not received it yet.
        let has_stored_authority = formed || joined;
        let seal = match files.seal()? {
            // Nothing is encrypted with it yet.
            None if !has_stored_authority => {
                let seal = SealKey::generate()?;
                files.save_seal(&seal)?;
                Some(seal)
            }
            seal => seal,
        };

        let stored_authorities = record.map(|record| match authorities(&record.value, seal.as_ref()) {
            // The node may have missed a rotation. It asks the Raft group for the key after its start.
            Err(CaError::Sealed(_)) if formed => Authorities::without_keys(&record.value),
            result => result,
        });
        let lost = || KeyringError::Lost { directory: files.path("") };

        // Renew the keys with the stored CA, or keep them until that CA arrives, or create a new CA.
        let (keys, new_authority) = match stored_authorities {
            Some(Ok(authorities)) => match (renew_at_start(old.as_ref(), &authorities, &subject, now), old) {
                // Another member issues the new certificate after the start.
                (Err(KeyringError::Issue(IssueError::NoKey)), old) => (old.ok_or_else(lost)?, None),
                (keys, _) => (keys?, None),
            },
            Some(Err(error)) if formed => return Err(error.into()),
            None if has_stored_authority => (old.ok_or_else(lost)?, None),
            // A new cluster. Its store may come from a snapshot, with a CA that this node cannot decrypt.
            Some(Err(_)) | None => {
                let authority = Authority::create(cluster_id, 1, now)?;
                create(old, authority, &subject, now)?
            }
        };

        let keyring = Keyring {
            api_tls: watch::Sender::new(tls::api_config(&keys)?),
            peer_tls: watch::Sender::new(tls::peer_tls(&keys)?),
            keys: watch::Sender::new(Arc::new(keys)),
            new_authority: Mutex::new(new_authority),
            kubeconfig: data_dir.join(layout::ADMIN_KUBECONFIG),
            server: Mutex::new(server),
            subject: Mutex::new(subject),
            files,
            seal: Mutex::new(seal),
        };

        if !keyring.has_new_authority() {
            keyring.save()?;
        }
        Ok(keyring)
    }

    /// The keys, and their updates.
    pub fn keys(&self) -> watch::Receiver<Arc<NodeKeys>> {
        self.keys.subscribe()
    }

    /// The TLS configuration of the API, and its updates.
    pub fn api_tls(&self) -> watch::Receiver<Arc<ServerConfig>> {
        self.api_tls.subscribe()
    }

    /// The TLS configuration between members, and its updates.
    pub fn peer_tls(&self) -> watch::Receiver<PeerTls> {
        self.peer_tls.subscribe()
    }

    /// Sets the addresses in this node's certificates and kubeconfig. The next renewal notices the change.
    pub fn set_addresses(&self, hosts: &[Host], server: String) {
        self.subject.lock().unwrap_or_else(PoisonError::into_inner).set_hosts(hosts);
        *self.server.lock().unwrap_or_else(PoisonError::into_inner) = server;
    }

    /// Sets the rights in this node's certificates. The next renewal notices the change.
    pub(crate) fn set_rights(&self, rights: Rights) {
        self.subject.lock().unwrap_or_else(PoisonError::into_inner).rights = rights;
    }

    /// The seal key, or `None` on a replica.
    pub fn seal(&self) -> Option<SealKey> {
        self.seal.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stores the keys of `added` too, and returns all keys.
    pub(crate) fn add_seal(&self, added: &SealKey) -> Result<SealKey, KeyringError> {
        let all = self.change_seal(|old| Some(old.map_or_else(|| added.clone(), |old| old.with(added))))?;
        Ok(all.unwrap_or_else(|| added.clone()))
    }

    /// Changes the seal keys, first on disk. `None` deletes them.
    pub(crate) fn change_seal(
        &self,
        change: impl FnOnce(Option<&SealKey>) -> Option<SealKey>,
    ) -> Result<Option<SealKey>, KeyringError> {
        let mut current = self.seal.lock().unwrap_or_else(PoisonError::into_inner);
        let seal = change(current.as_ref());
        match &seal {
            Some(seal) => self.files.save_seal(seal)?,
            None => self.files.remove_seal()?,
        }
        current.clone_from(&seal);
        Ok(seal)
    }

    /// Uses keys that another member has issued.
    pub(crate) fn install(&self, keys: NodeKeys) -> Result<(), KeyringError> {
        let (api, peers) = (tls::api_config(&keys)?, tls::peer_tls(&keys)?);
        self.files.save(&keys)?;
        self.keys.send_replace(Arc::new(keys));
        self.api_tls.send_replace(api);
        self.peer_tls.send_replace(peers);
        self.write_kubeconfig()
    }

    /// The URI in the certificate of this node's `admin.kubeconfig`.
    pub fn admin_uri(&self) -> String {
        self.subject.lock().unwrap_or_else(PoisonError::into_inner).admin_uri()
    }

    /// The path of the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    fn has_new_authority(&self) -> bool {
        self.new_authority.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Writes a new CA to the store, unless the store has one.
    pub async fn store_new_authority(
        &self,
        records: &RecordStore,
        author: impl Fn() -> Author,
    ) -> Result<(), KeyringError> {
        let is_temporary = |error: &KeyringError| {
            matches!(
                error,
                KeyringError::Records(
                    RecordStoreError::NoQuorum | RecordStoreError::Busy | RecordStoreError::Uncertain
                )
            )
        };
        STORE_RETRY.run(is_temporary, || self.try_store_new_authority(records, author())).await
    }

    async fn try_store_new_authority(
        &self,
        records: &RecordStore,
        author: Author,
    ) -> Result<(), KeyringError> {
        if !self.has_new_authority() {
            return Ok(());
        }
        let key = records::ca_key();
        let condition = match records.get::<CaRecord>(&key).await? {
            None => Compare::Absent { key: key.clone() },
            Some(stored) if authorities(&stored.value, self.seal().as_ref()).is_ok() => {
                return self.adopt(&stored);
            }
            // The store was copied from another cluster. No client of this cluster trusts that CA.
            Some(stored) => {
                tracing::warn!(
                    "replacing the CA in the store, because this node cannot decrypt its private key"
                );
                stored.unchanged()
            }
        };

        let record = {
            let new_authority = self.new_authority.lock().unwrap_or_else(PoisonError::into_inner);
            let (Some(authority), Some(seal)) = (new_authority.as_ref(), self.seal()) else { return Ok(()) };
            ca_record::first_record(authority, &seal)?
        };
        let put = record_store::put(key.clone(), &record)?;
        match records.txn(author, vec![condition], vec![put]).await? {
            TxnResult::Committed(revision) => {
                tracing::info!("wrote the new CA to the store");
                self.adopt(&Versioned { value: record, key, revision })
            }
            // An earlier attempt was committed. The next attempt reads its record.
            TxnResult::Conflict => Err(RecordStoreError::Busy.into()),
        }
    }

    /// Uses the CA that the store has now.
    fn adopt(&self, record: &Versioned<CaRecord>) -> Result<(), KeyringError> {
        *self.new_authority.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.renew(record, OffsetDateTime::now_utc())?;
        self.save()
    }

    /// Renews the keys if the record or the time requires it: first on disk, then for new connections. Blocks on the
    /// disk.
    pub(crate) fn renew(
        &self,
        record: &Versioned<CaRecord>,
        now: OffsetDateTime,
    ) -> Result<Vec<String>, KeyringError> {
        let authorities = authorities(&record.value, self.seal().as_ref())?;
        let old = self.keys.borrow().clone();
        let subject = self.subject.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let (keys, reasons) = renewal::renew(Some(&old), &authorities, &subject, now)?;
        if !reasons.is_empty() {
            self.install(keys)?;
        }
        Ok(reasons)
    }

    /// Writes the keys again if files are missing that the next start could not replace.
    pub(crate) fn save_if_lost(&self) -> Result<(), KeyringError> {
        // With the seal key, the next start issues new certificates.
        if self.has_new_authority() || self.files.has_seal()? {
            return Ok(());
        }
        if self.seal().is_none() && self.files.load()?.is_some() {
            return Ok(());
        }

        let directory = self.files.path("");
        files::create_directory(&directory)?;
        self.save()?;
        // The seal key stays the same, and is only written to the disk again.
        self.change_seal(|seal| seal.cloned())?;
        tracing::warn!("keys were missing in {}, so the node has written them again", directory.display());
        Ok(())
    }

    fn save(&self) -> Result<(), KeyringError> {
        let keys = self.keys.borrow().clone();
        self.files.save(&keys)?;
        self.write_kubeconfig()
    }

    fn write_kubeconfig(&self) -> Result<(), KeyringError> {
        let keys = self.keys.borrow().clone();
        let Some(admin) = &keys.admin else { return Ok(files::remove(&self.kubeconfig).map(drop)?) };
        let credentials = NewCredentials::Certificate { certificate: &admin.certificate, key: &admin.key };
        let server = self.server.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let text = write_kubeconfig("admin", &[&server], &keys.bundle.concat(), &credentials);
        if matches!(files::read_text(&self.kubeconfig), Ok(Some(current)) if current == text) {
            return Ok(());
        }
        Ok(files::write(&self.kubeconfig, text.as_bytes())?)
    }
}

fn authorities(record: &CaRecord, seal: Option<&SealKey>) -> Result<Authorities, CaError> {
    match seal {
        Some(seal) => Authorities::unseal(record, seal),
        None => Authorities::without_keys(record),
    }
}

fn renew_at_start(
    old: Option<&NodeKeys>,
    authorities: &Authorities,
    subject: &NodeSubject,
    now: OffsetDateTime,
) -> Result<NodeKeys, KeyringError> {
    let (keys, reasons) = renewal::renew(old, authorities, subject, now)?;
    reasons.iter().for_each(|reason| tracing::info!("updated {reason}"));
    Ok(keys)
}

/// Creates keys with a CA that is not in the store yet. They are used when the store has the CA.
fn create(
    old: Option<NodeKeys>,
    authority: Authority,
    subject: &NodeSubject,
    now: OffsetDateTime,
) -> Result<(NodeKeys, Option<Authority>), KeyringError> {
    let bundle = vec![authority.pem().certificate.clone()];
    let authorities = Authorities { current: authority, previous: None, bundle };
    let keys = renew_at_start(old.as_ref(), &authorities, subject, now)?;
    Ok((keys, Some(authorities.current)))
}
