//! The new node's part of a join: it asks a member to add it, and stores the keys and addresses in the response.
//!
//! The id and the key of the new member are written to `join.json` before the first request, so an interrupted join
//! continues as the same member. The identity is written last: with it, the data directory belongs to a member.

use appliance_resources::Message;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::access::token::{JoinToken, NotAToken, TokenText};
use crate::address::JoinTarget;
use crate::data_dir::files::{self, FileError, cannot};
use crate::data_dir::node_identity::{self, IdentityError, NodeIdentity};
use crate::data_dir::{hardware, layout};
use crate::join::protocol::{JoinPreview, JoinRequest, JoinResponse, PATH, PREVIEW_BYTES_MAX, PREVIEW_PATH};
use crate::join::reachability;
use crate::members::cluster_handle::ClusterHandle;
use crate::peers::entry::Entry;
use crate::peers::member_client::{self, RequestError, Server, ServerIdentity};
use crate::peers::peers_file::{self, MemberAddresses};
use crate::pki::authority::Pem;
use crate::pki::certificate::split_bundle;
use crate::pki::key_files::{KeyFiles, KeyFilesError};
use crate::pki::member_verifier;
use crate::pki::node_keys::NodeKeys;
use crate::pki::seal::{SealError, SealKey};
use crate::pki::tls::{self, TlsError};
use crate::records::record_store::RecordStoreError;
use crate::records::{JOIN_PROTOCOL, MemberId, author, feature_level};
use crate::retry::Retry;
use crate::{VERSION, faults, host};

/// The format of `join.json`.
const FORMAT: u32 = 1;

/// For temporary errors, such as a member that cannot be reached. After the timeout the node exits with the last error.
const RETRY: Retry = Retry { timeout: Duration::from_secs(60), pause: Duration::from_secs(1) };

/// Time limit for one request: longer than a member waits for its quorum.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Time limit for a request that only tells the cluster why this node does not join.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Shown to clients while a member replaces its data.
fn data_damaged() -> Message {
    Message::from("the data of this member is damaged, and it waits for a copy from the other members; policy stays in force. ")
        .then("Send requests to another member. If the others have no quorum without this member, run ")
        .mention("recover")
        .then(" there, and let this host join again")
}

/// Why a node did not become a member.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("--join {target} needs --token; create a token with \"appliance token create\" on a member")]
    NoToken { target: String },
    #[error("--token {0}")]
    Token(NotAToken),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "{0}; an earlier join was interrupted, and this file has its state: remove the file to start a new join"
    )]
    UnfinishedJoin(FileError),
    #[error("cannot create the key of this node: {0}")]
    Key(#[from] rcgen::Error),
    #[error(
        "the data directory contains no address of another member, or no certificate; remove this host on another \
         member (\"appliance member remove\"), run \"appliance reset\" here, and join again"
    )]
    NoPeers,
    #[error("cannot set up TLS: {0}")]
    PinnedCa(#[from] rustls::Error),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Files(#[from] KeyFilesError),
    #[error("the member sent an invalid seal key: {0}")]
    Seal(#[from] SealError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Records(#[from] RecordStoreError),
}

impl JoinError {
    /// Whether the join may succeed later, or at another member.
    pub fn is_temporary(&self) -> bool {
        matches!(self, JoinError::Request(error) if error.is_temporary())
    }

    /// Whether the member has refused this node for good. A node that an operator can approve must keep its key.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, JoinError::Request(RequestError::Refused { can_be_approved: false, .. }))
    }

    /// Whether the attempt has reached a server, and so has cost a TLS handshake.
    pub fn has_reached_server(&self) -> bool {
        matches!(self, JoinError::Request(error) if !matches!(error, RequestError::Connect { .. } | RequestError::NoAddress))
    }
}

/// `join.json`: the member that this node becomes.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct UnfinishedJoin {
    format: u32,
    member: MemberId,
    name: String,
    /// The private key, PEM.
    key: String,
    /// The member that this one replaces, on the same host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaces: Option<MemberId>,
}

/// A node that joins a cluster.
pub struct JoiningNode<'a> {
    pub data_dir: &'a Path,
    pub name: &'a str,
    /// `host:port` for other members.
    pub peer: Vec<String>,
    /// `host:port` of its API.
    pub api: Vec<String>,
    /// Whether it never enters the Raft group.
    pub replica_only: bool,
    /// The peer port, on which a member checks whether it can connect.
    pub listener: Option<&'a TcpListener>,
    /// What the node waits for, and the last error. Clients of the node see it.
    pub progress: watch::Sender<Message>,
}

impl JoiningNode<'_> {
    /// Joins the cluster of `target` with a token.
    pub async fn join(&self, target: &Entry, token: Option<&TokenText>) -> Result<NodeIdentity, JoinError> {
        let token = token.ok_or_else(|| JoinError::NoToken { target: target.to_string() })?.0.trim();
        let parsed = token.parse::<JoinToken>().map_err(JoinError::Token)?;
        let tls = member_verifier::pinned_config(&parsed.pin)?;
        let join = self.begin(None)?;
        tracing::info!("joining the cluster of {target} as member {}", join.member);

        let target = target.with_working_name(&tls).await;
        let server = target.server(ServerIdentity::Any);
        let answer = self.ask(std::slice::from_ref(&server), &tls, &join, Some(token)).await;
        if let Err(JoinError::Request(RequestError::Untrusted { .. })) = &answer {
            self.report_clock(&server, parsed).await;
        }

        let identity = self.store(join, answer?)?;
        target.save(self.data_dir)?;
        node_identity::save(self.data_dir, &identity)?;
        remove_unfinished(self.data_dir);
        Ok(identity)
    }

    /// Tells the cluster the time of this host, after this host has rejected the member's certificate. The cause may be a wrong clock here,
    /// and the cluster then raises an alarm. The request has neither a key nor the real token, so it cannot add this node.
    async fn report_clock(&self, server: &Server, token: JoinToken) {
        let Ok(tls) = member_verifier::pinned_config_without_clock(&token.pin) else { return };
        let request = JoinRequest {
            token: Some(token.for_report().to_string()),
            peer: self.peer.clone(),
            api: self.api.clone(),
            ..new_request(MemberId::random(), self.name)
        };

        if let Err(error) = send(server, tls, &request, REPORT_TIMEOUT).await {
            tracing::debug!("the response to the report of the clock: {error}");
        }
    }

    /// Asks what a join would write. The request has no key, so no version of a member can add this node.
    pub(crate) async fn preview(&self, target: &Entry, token: &TokenText) -> Result<JoinPreview, JoinError> {
        let token = token.0.trim();
        let tls = member_verifier::pinned_config(&token.parse::<JoinToken>().map_err(JoinError::Token)?.pin)?;
        let request = JoinRequest {
            ssh_ports: spawn_blocking(host::ssh_ports).await.unwrap_or_default(),
            token: Some(token.to_owned()),
            peer: self.peer.clone(),
            api: self.api.clone(),
            ..new_request(MemberId::random(), self.name)
        };

        let server = target.with_working_name(&tls).await.server(ServerIdentity::Any);
        let body = serde_json::to_vec(&request).unwrap_or_default();
        Ok(member_client::send_with_limit(&server, tls, Request::post(PREVIEW_PATH), body, PREVIEW_BYTES_MAX)
            .await?)
    }

    /// Joins again as a new member that replaces `old`, whose certificate is the proof. The caller saves the new
    /// identity.
    pub async fn replace(&self, old: &NodeIdentity) -> Result<NodeIdentity, JoinError> {
        let keys = KeyFiles::open(self.data_dir)?.load()?.ok_or(JoinError::NoPeers)?;
        let cluster = node_identity::cluster_number(&old.cluster_id).unwrap_or_default();
        let others = peers_file::load_others(self.data_dir, old);
        if others.is_empty() {
            return Err(JoinError::NoPeers);
        }

        // A removed node has not learned the ids that the members have got since, so it accepts any member of its cluster.
        let expected =
            |known: ServerIdentity| if old.removed { ServerIdentity::MemberOf(cluster) } else { known };

        // Try each address twice: as the member that was there, and as a member of a cluster that was recovered from this one.
        let mut servers = Vec::new();
        for peer in &others {
            for address in &peer.api {
                let identities = [
                    expected(ServerIdentity::Member(cluster, peer.id)),
                    ServerIdentity::SuccessorOf(cluster),
                ];
                servers.extend(identities.map(|identity| Server::direct(address.clone(), identity)));
            }
        }

        // The entry is the address with which this host has joined.
        if let Some(entry) = Entry::load(self.data_dir, old) {
            let known = expected(ServerIdentity::OneOf(cluster, others.iter().map(|peer| peer.id).collect()));

            // Try the entry right after the first address. Attempts at addresses that this host cannot reach could use up the time limit.
            let position = servers.len().min(2);
            servers.splice(
                position..position,
                [entry.server(known), entry.server(ServerIdentity::SuccessorOf(cluster))],
            );
        }

        let tls = tls::peer_tls(&keys)?.client;
        let join = self.begin(Some(old.member_id))?;
        tracing::info!("member {} joins again as member {}", old.member_id, join.member);
        let answer = self.ask(&servers, &tls, &join, None).await?;
        self.store(join, answer)
    }

    /// Continues the unfinished join, or writes a new one with a new id and key.
    fn begin(&self, replaces: Option<MemberId>) -> Result<UnfinishedJoin, JoinError> {
        let path = self.data_dir.join(layout::JOIN);
        if let Some(join) = files::read_json::<UnfinishedJoin>(&path).map_err(JoinError::UnfinishedJoin)? {
            let UnfinishedJoin { format, member, name, .. } = &join;
            if *format != FORMAT {
                let format = io::Error::other(format!("the file has the unknown format {format}"));
                return Err(JoinError::UnfinishedJoin(cannot("read", &path)(format)));
            }
            if name == self.name && join.replaces == replaces {
                tracing::info!("continuing the interrupted join as member {member}");
                return Ok(join);
            }
            tracing::warn!(
                "this host has not finished an earlier join as node {name}, and now joins as another member. If \
                 \"appliance cluster status\" lists member {member}, remove it: appliance member remove \
                 {member}"
            );
        }

        let join = UnfinishedJoin {
            format: FORMAT,
            member: MemberId::random(),
            name: self.name.to_owned(),
            key: rcgen::KeyPair::generate()?.serialize_pem(),
            replaces,
        };
        files::write_json(&path, &join)?;
        Ok(join)
    }

    /// Asks these members in turn until one of them adds this node.
    async fn ask(
        &self,
        servers: &[Server],
        tls: &Arc<ClientConfig>,
        join: &UnfinishedJoin,
        token: Option<&str>,
    ) -> Result<Answer, JoinError> {
        let admin_key = rcgen::KeyPair::generate()?.serialize_pem();
        let ssh_ports = if token.is_some() { spawn_blocking(host::ssh_ports).await.ok() } else { None };
        let request = JoinRequest {
            ssh_ports: ssh_ports.unwrap_or_default(),
            token: token.map(str::to_owned),
            csr: certificate_request(&join.key)?,
            admin_csr: Some(certificate_request(&admin_key)?),
            peer: self.peer.clone(),
            api: self.api.clone(),
            replaces: join.replaces,
            replica_only: self.replica_only,
            has_moved: join
                .replaces
                .is_some_and(|old| hardware::has_moved(self.data_dir, old, &host::hardware_addresses())),
            ..new_request(join.member, &join.name)
        };

        let waits_for = match join.replaces {
            Some(_) => data_damaged(),
            None => {
                let addresses: Vec<&str> = servers.iter().map(|server| server.address.as_str()).collect();
                format!("this host is joining the cluster of {}", addresses.join(", ")).into()
            }
        };
        self.progress.send_replace(waits_for.clone());

        // Decides whether to try again after an error. If so, it also logs the error and shows it in the progress.
        let should_retry = |error: &RequestError| {
            // An old address can belong to another cluster by now, and the next one can still be right.
            let is_temporary = match servers {
                [_] => error.is_temporary() && !error.needs_password(),
                _ => error.is_temporary() || matches!(error, RequestError::OtherAuthority { .. }),
            };
            if is_temporary {
                tracing::warn!("{error}; trying again");
                self.progress
                    .send_replace(waits_for.clone().then(format!("; the last attempt failed: {error}")));
            }
            is_temporary
        };

        let mut servers = servers.iter().cycle().cloned();
        let response = RETRY.run(should_retry, || {
            let server = servers.next();
            let request = JoinRequest { now_ms: author::now_ms(), ..request.clone() };
            async move {
                let server = server.ok_or(RequestError::NoAddress)?;
                let response = tokio::select! {
                    response = send(&server, tls.clone(), &request, REQUEST_TIMEOUT) => response?,
                    never = self.answer_check(join) => match never {},
                };
                Ok((server.address, response))
            }
        });
        let (added_by, response) = response.await?;
        Ok(Answer { added_by, response, admin_key })
    }

    /// Answers the member's check whether it can connect to the peer port of this node. Only a first join has that check. Never returns.
    async fn answer_check(&self, join: &UnfinishedJoin) -> Infallible {
        let is_first_join = join.replaces.is_none();
        match self.listener {
            Some(listener) if is_first_join => {
                reachability::answer(listener, join.member, self.peer.len()).await
            }
            _ => std::future::pending().await,
        }
    }

    /// Writes the keys and the addresses of the members. The identity is returned, not written.
    fn store(&self, join: UnfinishedJoin, answer: Answer) -> Result<NodeIdentity, JoinError> {
        let Answer { added_by, response, admin_key } = answer;
        let keys = received_keys(&response, join.key, admin_key);
        if keys.bundle.is_empty() || node_identity::cluster_number(&response.cluster).is_none() {
            let reason = "its response contains no cluster id or no CA".to_owned();
            return Err(RequestError::InvalidResponse { target: added_by, reason }.into());
        }

        let files = KeyFiles::open(self.data_dir)?;
        match &response.seal_key {
            Some(seal) => files.save_seal(&SealKey::from_base64(seal)?)?,
            None => files.remove_seal()?,
        }
        files.save(&keys)?;
        peers_file::save(self.data_dir, &response.cluster, &response.members)?;
        let JoinResponse { cluster, recovered_from, .. } = response;
        Ok(NodeIdentity::joined(cluster, join.member, join.name, added_by)
            .with_recovered_from(recovered_from))
    }
}

/// The response of the member that has added this node.
struct Answer {
    /// The address of that member.
    added_by: String,
    response: JoinResponse,
    /// The private key for `admin.kubeconfig`, PEM.
    admin_key: String,
}

/// The keys of this node: the certificates in the response, and the private keys for which it requested them.
fn received_keys(response: &JoinResponse, node_key: String, admin_key: String) -> NodeKeys {
    NodeKeys {
        bundle: split_bundle(&response.ca_bundle),
        node: Pem { certificate: response.certificate.clone(), key: node_key },
        api: response.api_certificate.clone(),
        // A restricted host gets none.
        admin: response.admin_certificate.clone().map(|certificate| Pem { certificate, key: admin_key }),
    }
}

/// What a member of the Raft group sends to a node that cannot issue its own certificates.
pub(crate) struct IssuedKeys {
    pub(crate) keys: NodeKeys,
    /// Only for a node in the Raft group.
    pub(crate) seal: Option<SealKey>,
}

/// Requests new certificates, and the seal key if this node may have it. The member checks the certificate of this node, and
/// finds its record. The members are asked until the seal keys of one are sufficient.
pub(crate) async fn renew_keys(
    cluster: &ClusterHandle,
    addresses: &MemberAddresses,
    is_sufficient: impl Fn(Option<&SealKey>) -> bool,
) -> Result<IssuedKeys, JoinError> {
    let old = cluster.keyring.keys().borrow().clone();
    let admin_key = rcgen::KeyPair::generate()?.serialize_pem();
    let request = JoinRequest {
        csr: certificate_request(&old.node.key)?,
        admin_csr: Some(certificate_request(&admin_key)?),
        peer: addresses.peer.clone(),
        api: addresses.api.clone(),
        replaces: Some(cluster.member),
        ..new_request(cluster.member, &cluster.node_name)
    };
    let body = serde_json::to_vec(&request).unwrap_or_default();

    let seal_in =
        |response: &JoinResponse| response.seal_key.as_deref().map(SealKey::from_base64).transpose();
    let has_sufficient_seal =
        |response: &JoinResponse| is_sufficient(seal_in(response).ok().flatten().as_ref());
    let response = cluster
        .ask_group_until(&cluster.client_tls(), PATH, &body, REQUEST_TIMEOUT, has_sufficient_seal)
        .await?;
    let seal = seal_in(&response)?;
    Ok(IssuedKeys { keys: received_keys(&response, old.node.key.clone(), admin_key), seal })
}

/// Reports to a member that this node does not join, because its data belongs to another cluster. The operator may
/// look for the reason in the log of that member.
///
/// The request contains no certificate request, so no version of a member can add this node. Errors are only logged.
pub async fn report_other_cluster(target: &JoinTarget, token: &TokenText, identity: &NodeIdentity) {
    let text = token.0.trim();
    let pin = text.parse::<JoinToken>().map(|token| token.pin);
    let Some(tls) = pin.ok().and_then(|pin| member_verifier::pinned_config(&pin).ok()) else { return };
    let placeholder = vec![format!("{}:0", identity.node_name)];
    let request = JoinRequest {
        token: Some(text.to_owned()),
        peer: placeholder.clone(),
        api: placeholder,
        belongs_to: Some(identity.cluster_id.clone()),
        ..new_request(MemberId::random(), &identity.node_name)
    };
    let server = Server::direct(target.to_string(), ServerIdentity::Any);
    match send(&server, tls, &request, REPORT_TIMEOUT).await {
        Err(RequestError::Refused { .. }) => {}
        Ok(_) => tracing::warn!("{target} added a node that did not ask to join"),
        Err(error) => tracing::debug!("cannot report to {target} why this node does not join: {error}"),
    }
}

/// The path of `join.json` if a join was not completed, or if it is unknown whether the file exists.
pub fn unfinished(data_dir: &Path) -> Option<PathBuf> {
    let path = data_dir.join(layout::JOIN);
    files::exists(&path).unwrap_or(true).then_some(path)
}

/// Removes `join.json` after the join is complete.
pub fn remove_unfinished(data_dir: &Path) {
    if let Err(error) = files::remove(&data_dir.join(layout::JOIN)) {
        tracing::warn!("{error}");
    }
}

fn certificate_request(key: &str) -> Result<String, rcgen::Error> {
    let key = rcgen::KeyPair::from_pem(key)?;
    rcgen::CertificateParams::default().serialize_request(&key)?.pem()
}

/// A request without a token, keys and addresses.
fn new_request(member: MemberId, name: &str) -> JoinRequest {
    JoinRequest {
        token: None,
        member,
        name: name.to_owned(),
        csr: String::new(),
        admin_csr: None,
        peer: Vec::new(),
        api: Vec::new(),
        version: VERSION.to_owned(),
        protocol: faults::protocol(JOIN_PROTOCOL),
        feature_level: feature_level::supported(),
        now_ms: author::now_ms(),
        replaces: None,
        replica_only: false,
        has_moved: false,
        ssh_ports: BTreeSet::new(),
        belongs_to: None,
    }
}

async fn send(
    server: &Server,
    tls: Arc<ClientConfig>,
    request: &JoinRequest,
    time_limit: Duration,
) -> Result<JoinResponse, RequestError> {
    let body = serde_json::to_vec(request).unwrap_or_default();
    let response = member_client::send(server, tls, Request::post(PATH), body);
    let no_answer = |_| Err(RequestError::no_answer(&server.address));
    tokio::time::timeout(time_limit, response).await.unwrap_or_else(no_answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(directory: &Path) -> JoiningNode<'_> {
        let progress = watch::Sender::default();
        JoiningNode {
            data_dir: directory,
            name: "n2",
            peer: Vec::new(),
            api: Vec::new(),
            replica_only: false,
            listener: None,
            progress,
        }
    }

    #[test]
    fn interrupted_join_continues_with_the_same_id_and_key() {
        let directory = tempfile::tempdir().expect("tempdir");
        let first = node(directory.path()).begin(None).expect("written");
        let again = node(directory.path()).begin(None).expect("read");
        assert_eq!((first.member, &first.key), (again.member, &again.key));

        let other = JoiningNode { name: "n3", ..node(directory.path()) }.begin(None).expect("another node");
        assert_ne!(first.member, other.member);
        let replacement = node(directory.path()).begin(Some(first.member)).expect("a replacement");
        assert_ne!(replacement.member, first.member);

        assert_eq!(unfinished(directory.path()), Some(directory.path().join(layout::JOIN)));
        remove_unfinished(directory.path());
        assert_eq!(unfinished(directory.path()), None);
    }

    #[test]
    fn damaged_join_file_is_named_and_kept() {
        let directory = tempfile::tempdir().expect("tempdir");
        std::fs::write(directory.path().join(layout::JOIN), "{").expect("write");
        let error = node(directory.path()).begin(None).err().expect("refused").to_string();
        assert!(error.contains("join.json") && error.contains("remove the file"), "{error}");
    }

    #[test]
    fn certificate_request_needs_a_key() {
        let directory = tempfile::tempdir().expect("tempdir");
        let join = node(directory.path()).begin(None).expect("written");
        assert!(certificate_request(&join.key).expect("made").contains("CERTIFICATE REQUEST"));
        certificate_request("no key").expect_err("refused");
    }
}
