//! Decides whether a node may join, and whether it becomes a restricted host. This is the only place that does so.
//!
//! The proof is a join token, the certificate of the member that the node replaces, or an old certificate together with an operator's
//! approval. The rights follow from that proof and from the cluster's records about the node's name, never from the request.

use appliance_planner::text::{command, duration};
use appliance_planner::token_options::{label_flag, option_flags};
use appliance_resources::Message;
use time::OffsetDateTime;

use crate::access::caller::Caller;
use crate::access::role::Role;
use crate::access::token::{JoinToken, TokenRefusal};
use crate::clock;
use crate::join::protocol::JoinRequest;
use crate::join::refusal::JoinRefusal;
use crate::join::returning::ReturningHost;
use crate::join::{protection, replacement};
use crate::members::cluster_handle::ClusterHandle;
use crate::pki::certificate::requested_key_hash;
use crate::pki::node_keys::Rights;
use crate::records::record_store::Versioned;
use crate::records::{self, MemberId, MemberRecord, TokenRecord, retired_tokens};

/// A node that asks to join.
#[derive(Clone, Copy)]
pub(crate) struct Applicant<'a> {
    pub(crate) cluster: &'a ClusterHandle,
    pub(crate) caller: &'a Caller,
    pub(crate) request: &'a JoinRequest,
    pub(crate) now: OffsetDateTime,
}

/// The proof that a node may join.
pub(crate) enum Permission {
    Token(Box<Versioned<TokenRecord>>),
    /// The certificate of this member, which the new member replaces.
    Replaces(MemberId),
    /// A certificate without rights, which an operator has approved.
    Returns(Box<ReturningHost>),
}

impl Applicant<'_> {
    /// Refuses a node without a valid token or certificate, before it causes more work. An expired token is accepted
    /// here, because the node may be a member already.
    pub(crate) async fn check_permission(&self) -> Result<(), JoinRefusal> {
        let may_be_member = true;
        if self.permission(may_be_member).is_ok() {
            return Ok(());
        }
        // This member may not have received the record of a new token yet.
        self.cluster.records.catch_up().await?;
        self.permission(may_be_member).map(drop)
    }

    /// The rights of the node in the cluster. The node cannot choose them, and only an administrator lifts a restriction. So the node is
    /// restricted if its proof, its own record or an earlier host with its name is.
    pub(crate) fn rights(&self) -> Result<Rights, JoinRefusal> {
        let record =
            |id| Ok::<_, JoinRefusal>(self.cluster.records.host_local(id)?.map(|record| record.value));
        let own_record = record(self.request.member)?;
        let rights = own_record.as_ref().map(Rights::from).unwrap_or_default();

        // `false` adds no restriction, but keeps one that the node's own record has.
        let is_restricted = match self.permission(own_record.is_some())? {
            Permission::Replaces(_) if self.request.is_renewal() && own_record.is_some() => false,
            Permission::Replaces(old) => {
                matches!(self.caller.role(), Some(Role::Restricted(_)))
                    || record(old)?.is_some_and(|old| old.restricted)
            }
            Permission::Returns(host) => host.is_restricted() || self.has_restricted_namesake()?,
            Permission::Token(token) if token.value.restricted => true,
            Permission::Token(_) if own_record.is_some() => false,
            Permission::Token(token) => {
                self.has_restricted_namesake()? || self.was_restricted_after(&token.value)?
            }
        };
        Ok(Rights { is_restricted: rights.is_restricted || is_restricted, ..rights })
    }

    /// The token with which the node could join now.
    pub(crate) fn usable_token(&self) -> Result<TokenRecord, JoinRefusal> {
        let is_member = false;
        match self.permission(is_member)? {
            Permission::Token(token) => Ok(token.value),
            Permission::Replaces(_) | Permission::Returns(_) => Err(TokenRefusal::Wrong.into()),
        }
    }

    /// Whether the node has a token whose hosts are removed after a silence.
    pub(crate) fn is_ephemeral(&self) -> bool {
        let may_be_member = true;
        matches!(self.permission(may_be_member), Ok(Permission::Token(token)) if token.value.ephemeral_seconds.is_some())
    }

    /// The host with this name that has not returned after a recovery.
    pub(crate) fn absent_namesake(&self) -> Result<Option<Versioned<MemberRecord>>, JoinRefusal> {
        Ok(self.cluster.records.absent_local()?.into_iter().find(|host| host.value.name == self.request.name))
    }

    /// Checks the node's token or certificate. `is_member` says that an earlier request has added the node already, so its token may have
    /// expired or be used up since.
    pub(crate) fn permission(&self, is_member: bool) -> Result<Permission, JoinRefusal> {
        match self.request.replaces {
            Some(old) => self.check_certificate(old, is_member),
            None => self.check_token(is_member),
        }
    }

    fn check_certificate(&self, old: MemberId, is_member: bool) -> Result<Permission, JoinRefusal> {
        // A node has either a certificate or a token.
        if self.request.token.as_ref().is_some_and(|token| !token.is_empty()) {
            return Err(JoinRefusal::NoProof { old });
        }

        if !is_member
            && let Some(host) = ReturningHost::of_caller(self.cluster, self.caller)?
            && host.id == old
            && host.name == self.request.name
        {
            return match host.is_approved() {
                true => Ok(Permission::Returns(Box::new(host))),
                false => Err(host.refusal(self.cluster)?),
            };
        }

        match self.has_certificate_of(old, is_member)? {
            true => Ok(Permission::Replaces(old)),
            false => Err(JoinRefusal::NoProof { old }),
        }
    }

    /// Whether the client has the certificate of the replaced member, or, if it repeats its request, the certificate
    /// from the first response.
    ///
    /// After the first request, the old certificate may not identify the node any more: the removed record of an older
    /// version does not name the successor.
    fn has_certificate_of(&self, old: MemberId, is_member: bool) -> Result<bool, JoinRefusal> {
        let Some(uri) = &self.caller.member else { return Ok(false) };

        let has_name = is_member
            || matches!(self.caller.role(), Some(Role::Node(name) | Role::Restricted(name)) if *name == self.request.name);
        let id = records::member_of_uri(uri);
        let has_id = id == Some(old) || (is_member && id == Some(self.request.member));
        Ok(has_name && has_id && self.cluster.takes_hosts_of(uri)?)
    }

    fn check_token(&self, is_member: bool) -> Result<Permission, JoinRefusal> {
        let store = &self.cluster.records;
        let text = self.request.token.as_deref().unwrap_or_default();
        let token: JoinToken = text.parse().map_err(|_| TokenRefusal::Wrong)?;
        let record = retired_tokens::find(store, &token.id)?.ok_or(TokenRefusal::Wrong)?;

        match record.value.check(clock::for_expiry(store.reader(), self.now), &token.secret) {
            Ok(()) => {}
            Err(TokenRefusal::Wrong) => return Err(TokenRefusal::Wrong.into()),
            Err(TokenRefusal::Expired { .. } | TokenRefusal::UsedUp { .. }) if is_member => {}
            Err(ended) => self.check_ended_token(&record.value, &ended)?,
        }

        match &record.value.node_name {
            Some(wanted) if *wanted != self.request.name => {
                Err(JoinRefusal::OtherName { name: self.request.name.clone(), wanted: wanted.clone() })
            }
            _ => Ok(Permission::Token(Box::new(record))),
        }
    }

    /// Accepts a restricted token that has expired or is used up, if an operator has approved this host. That saves a visit to a device
    /// with an old disk image. An unrestricted host could administer the cluster, so it always needs a new token.
    fn check_ended_token(&self, token: &TokenRecord, ended: &TokenRefusal) -> Result<(), JoinRefusal> {
        let name = &self.request.name;
        let store = &self.cluster.records;
        let code = if matches!(ended, TokenRefusal::UsedUp { .. }) { 403 } else { 401 };

        // A preview has no key, and adds no member.
        let can_be_approved = token.restricted && !token.revoked;
        if can_be_approved && self.request.csr.is_empty() && replacement::approved(store, name)?.is_some() {
            return Ok(());
        }

        let key_hash = requested_key_hash(&self.request.csr);
        let approvable_key = if can_be_approved { key_hash } else { None };
        let Some(key_hash) = approvable_key else {
            let message = Message::from(format!("{ended}; create a new one with: ")).then(renewal(token));
            return Err(JoinRefusal::NeedsToken { code, message });
        };

        let fingerprint = replacement::fingerprint(name, &key_hash);
        if replacement::approval_of(store, name, &fingerprint)?.is_some() {
            return Ok(());
        }

        let is_taken = store.reader().contains(&records::name_key(name));
        let place = if is_taken { format!(" in place of the member {name}") } else { String::new() };
        let message =
            Message::from(format!("{ended}. If the host is yours, admit it{place} without a new token: "))
                .then(replacement::command(name, &fingerprint));
        Err(JoinRefusal::NeedsApproval { code, message })
    }

    fn has_restricted_namesake(&self) -> Result<bool, JoinRefusal> {
        Ok(self.absent_namesake()?.is_some_and(|host| host.value.restricted))
    }

    /// Whether the last member with this name was restricted, and was removed only after the token was created. The creator of such a token
    /// cannot have meant to lift that restriction.
    fn was_restricted_after(&self, token: &TokenRecord) -> Result<bool, JoinRefusal> {
        let store = &self.cluster.records;
        let Some(last) = store.last_removed_local()?.remove(&self.request.name) else { return Ok(false) };

        Ok(last.value.was_restricted() == Some(true) && !protection::is_newer(store, token, last.revision)?)
    }
}

/// The command that creates a token like this one.
fn renewal(token: &TokenRecord) -> Message {
    let mut words = vec!["token".to_owned(), "create".to_owned()];
    if token.restricted {
        words.push("--restricted".to_owned());
    }
    if let Some(name) = &token.node_name {
        words.extend(["--node-name".to_owned(), name.clone()]);
    }
    if let Some(protect) = token.protection() {
        words.extend([label_flag(&protect), option_flags(&protect)].concat());
    }
    if let Some(seconds) = token.ephemeral_seconds {
        words.extend(["--ephemeral".to_owned(), duration(seconds)]);
    }

    command(words)
}
