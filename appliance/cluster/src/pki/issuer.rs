//! Issues certificates to nodes that join, and to users and programs.
//!
//! Every voter and learner can issue certificates. It decrypts the private key of the certificate authority (CA) for each
//! certificate, and does not keep it in memory. The callers check whether the client may have the certificate.

use std::sync::Arc;

use appliance_storage::Compare;
use time::{Duration, OffsetDateTime};

use crate::pki::authority::{ADMIN_GROUP, Authority, IssueError, Profile};
use crate::pki::ca_record::{Authorities, CaError};
use crate::pki::certificate::Certificate;
use crate::pki::keyring::Keyring;
use crate::pki::node_keys::NodeSubject;
use crate::pki::renewal::{ADMIN_LIFETIME, ADMIN_USER};
use crate::records::record_store::{RecordStore, RecordStoreError};
use crate::records::{self, CaRecord};

/// Why no certificate was issued.
#[derive(Debug, thiserror::Error)]
pub enum IssuerError {
    #[error("this member has not received the CA of the cluster yet; try again, or use another member")]
    NoAuthority,
    #[error(transparent)]
    Ca(#[from] CaError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    Records(#[from] RecordStoreError),
}

/// The certificate requests of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeRequests<'a> {
    /// For the node's certificate.
    pub(crate) node: &'a str,
    /// For the certificate in its `admin.kubeconfig`.
    pub(crate) admin: Option<&'a str>,
}

/// The certificates of a node that joins, or that cannot issue its own.
#[derive(Debug)]
pub(crate) struct IssuedNode {
    /// PEM.
    pub(crate) certificate: String,
    /// During a rotation, the certificate for clients, PEM.
    pub(crate) api: Option<String>,
    /// PEM.
    pub(crate) admin: Option<String>,
    /// The certificates of all trusted CAs, PEM.
    pub(crate) bundle: String,
    /// The parsed certificate.
    pub(crate) read: Certificate,
    /// A condition for the transaction that adds the member: the CAs have not changed. Otherwise a rotation could
    /// continue although the new member does not trust the next CA.
    pub(crate) compare: Compare,
}

/// The certificate of a user or program.
pub struct IssuedClient {
    /// PEM.
    pub certificate: String,
    /// PEM; `None` if the client sent a certificate request.
    pub key: Option<String>,
    /// The certificates of all trusted CAs, PEM.
    pub bundle: String,
    pub expires: OffsetDateTime,
}

/// Issues certificates.
#[derive(Clone)]
pub struct Issuer {
    records: RecordStore,
    keyring: Arc<Keyring>,
}

impl Issuer {
    pub fn new(records: RecordStore, keyring: Arc<Keyring>) -> Issuer {
        Issuer { records, keyring }
    }

    /// Issues the certificates for the requests of a node.
    pub(crate) async fn issue_node(
        &self,
        requests: NodeRequests<'_>,
        subject: &NodeSubject,
        lifetime: Duration,
        now: OffsetDateTime,
    ) -> Result<IssuedNode, IssuerError> {
        let (Authorities { current, previous, bundle }, compare) = self.authorities().await?;
        let issue = |authority: &Authority| {
            authority.issue_for_request(&subject.profile(), requests.node, lifetime, now)
        };
        let certificate = issue(&current)?;

        let admin_uri = subject.admin_uri();
        let (anchor, is_trusted) = (&subject.rights.admin_anchor(), !subject.rights.is_restricted);
        let admin =
            Profile::Client { user: ADMIN_USER, group: ADMIN_GROUP, member_uri: Some(&admin_uri), anchor };
        let issue_admin = |request| current.issue_for_request(&admin, request, ADMIN_LIFETIME, now);

        Ok(IssuedNode {
            api: previous.as_ref().filter(|_| is_trusted).map(issue).transpose()?,
            admin: requests.admin.filter(|_| is_trusted).map(issue_admin).transpose()?,
            read: Certificate::from_pem(&certificate).map_err(CaError::from)?,
            certificate,
            bundle: bundle.concat(),
            compare,
        })
    }

    /// Issues the certificate for the request of a client. Without a request, also creates the private key.
    pub async fn issue_client(
        &self,
        profile: &Profile<'_>,
        lifetime: Duration,
        request: Option<&str>,
        now: OffsetDateTime,
    ) -> Result<IssuedClient, IssuerError> {
        let (authorities, _) = self.authorities().await?;

        let (certificate, key) = match request {
            Some(request) => (authorities.current.issue_for_request(profile, request, lifetime, now)?, None),
            None => {
                let pem = authorities.current.issue(profile, lifetime, now)?;
                (pem.certificate, Some(pem.key))
            }
        };
        let expires = Certificate::from_pem(&certificate).map_err(CaError::from)?.not_after;
        Ok(IssuedClient { certificate, key, bundle: authorities.bundle.concat(), expires })
    }

    /// The decrypted CAs, and the condition that their record is unchanged. Without a quorum, this uses the record that this member has,
    /// because administrators need credentials to repair the cluster.
    async fn authorities(&self) -> Result<(Authorities, Compare), IssuerError> {
        let key = records::ca_key();
        let record = match self.records.get::<CaRecord>(&key).await {
            Err(RecordStoreError::NoQuorum | RecordStoreError::Busy) => self.records.get_local(&key)?,
            found => found?,
        };
        let record = record.ok_or(IssuerError::NoAuthority)?;
        let seal = self.keyring.seal().ok_or(IssueError::NoKey)?;
        Ok((Authorities::unseal(&record.value, &seal)?, record.unchanged()))
    }
}
