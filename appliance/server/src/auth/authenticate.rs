//! Authenticates each request, by the client certificate, the uid of a local process, or a bearer token.
//!
//! A certificate or a local uid has precedence over a token. Tokens are checked against this node's copy of the
//! records, so they work without a quorum. A revoked token stays valid on a node until the node applies the revocation.
//! The certificate of a removed member is not valid, although it has not expired.

use std::time::Instant;

use appliance_cluster::access::caller::{Caller, Identity, Proof};
use appliance_cluster::access::role::Role;
use appliance_cluster::access::token::BearerToken;
use appliance_cluster::clock;
use appliance_cluster::pki::certificate::Certificate;
use appliance_cluster::records::{self, CredentialRecord, MemberId, RemovedRecord};
use appliance_storage::{Fatal, Key, Reader};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The authentication scheme, in any case.
const SCHEME: &str = "bearer ";

/// Upper limit for successive replacements of a member.
const REPLACEMENTS_MAX: usize = 64;

/// The caller of a request. Without valid credentials it is anonymous.
pub(crate) fn authenticate(
    reader: &Reader,
    caller: Caller,
    headers: &HeaderMap,
    now: OffsetDateTime,
) -> Caller {
    match &caller.identity {
        Identity::Anonymous => match bearer_token(headers) {
            Some(token) => {
                let identity = identity_of(reader, &token, now).unwrap_or(Identity::Anonymous);
                Caller { identity, proof: Proof::Token(token), ..caller }
            }
            None => caller,
        },
        Identity::User { .. } if !is_valid(reader, &caller, now) => anonymous(caller),
        Identity::User { .. } => caller,
    }
}

fn anonymous(caller: Caller) -> Caller {
    Caller { identity: Identity::Anonymous, ..caller }
}

/// Whether the credentials of a caller are still valid.
pub(crate) fn is_valid(reader: &Reader, caller: &Caller, now: OffsetDateTime) -> bool {
    let is_proven = match &caller.proof {
        Proof::Connection => true,
        Proof::Certificate { ends } => clock::for_expiry(reader, now) <= *ends,
        Proof::Token(token) => {
            identity_of(reader, token, now).is_some_and(|identity| identity == caller.identity)
        }
    };
    is_proven && !has_removed_member(reader, caller)
}

fn bearer_token(headers: &HeaderMap) -> Option<BearerToken> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_at_checked(SCHEME.len())?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return None;
    }
    token.trim().parse().ok()
}

/// The identity that the record of a bearer token names.
fn identity_of(reader: &Reader, token: &BearerToken, now: OffsetDateTime) -> Option<Identity> {
    let record = reader.get(&records::credential_key(&token.id));
    let record = record.map_err(|error| tracing::warn!("cannot read a credential: {error}")).ok()??;
    let record: CredentialRecord = records::decode(&record.value).ok()?;
    match record.check(clock::for_expiry(reader, now), &token.secret) {
        Ok(role) => Some(Identity::User { name: record.user, role }),
        Err(error) => {
            tracing::debug!("credential {}: {error}", token.id);
            None
        }
    }
}

/// Whether the certificate belongs to a removed member. The member id in it decides, because another host may have
/// the name now.
fn has_removed_member(reader: &Reader, caller: &Caller) -> bool {
    let removed = match (&caller.member, &caller.identity) {
        (Some(uri), _) => match records::member_of_uri(uri) {
            Some(id) => is_removed(reader, id),
            None => Ok(true),
        },
        // Certificates of the first versions have no member id.
        (None, Identity::User { role: Role::Node(name), .. }) => is_name_removed(reader, name),
        (None, _) => Ok(false),
    };
    // If the records cannot be read, the certificate is not valid.
    removed.unwrap_or(true)
}

/// Whether the member was removed. If the same host has joined again as a new member, the old certificate stays
/// valid: the host may have to repeat its request to join.
fn is_removed(reader: &Reader, member: MemberId) -> Result<bool, Fatal> {
    let mut member = member;
    for _ in 0..REPLACEMENTS_MAX {
        let Some(tombstone) = reader.get(&records::removed_key(member))? else { return Ok(false) };
        let tombstone = records::decode::<RemovedRecord>(&tombstone.value).ok();
        match tombstone.and_then(|tombstone| tombstone.successor) {
            Some(successor) => member = successor,
            None => return Ok(true),
        }
    }
    Ok(true)
}

/// Whether the last member of this name was removed, and no other member has the name now.
fn is_name_removed(reader: &Reader, name: &str) -> Result<bool, Fatal> {
    if reader.get(&records::name_key(name))?.is_some() {
        return Ok(false);
    }
    let (_, removed) = reader.list(&Key::from(records::REMOVED))?;
    let mut removed =
        removed.iter().filter_map(|record| records::decode::<RemovedRecord>(&record.value).ok());
    Ok(removed.any(|record| record.name == name))
}

/// The identity in a verified certificate: the common name is the user, the organisation the role.
fn identity(certificates: Option<&[CertificateDer<'_>]>) -> Identity {
    let Some(certificate) = certificates.and_then(<[_]>::first) else { return Identity::Anonymous };
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return Identity::Anonymous };
    let subject = certificate.subject();
    let name = subject.iter_common_name().find_map(|name| name.as_str().ok());
    let role = subject.iter_organization().filter_map(|group| group.as_str().ok()).find_map(role_of(name));
    match (name, role) {
        (Some(name), Some(role)) => Identity::User { name: name.to_owned(), role },
        _ => Identity::Anonymous,
    }
}

/// The client of a connection, by its verified certificate.
pub(crate) fn caller_of_connection(
    certificates: Option<&[CertificateDer<'_>]>,
    address: String,
    connected: Instant,
) -> Caller {
    let certificate = certificates.and_then(<[_]>::first).and_then(|der| Certificate::from_der(der).ok());
    Caller {
        identity: identity(certificates),
        address,
        member: certificate.as_ref().and_then(|certificate| certificate.uris.first().cloned()),
        proof: certificate
            .map_or(Proof::Connection, |certificate| Proof::Certificate { ends: certificate.not_after }),
        connected,
        is_local: false,
    }
}

/// The name in a node's certificate is `system:node:<name>`, as in Kubernetes.
fn role_of(name: Option<&str>) -> impl Fn(&str) -> Option<Role> {
    let node = name.and_then(|name| name.strip_prefix("system:node:")).map(str::to_owned);
    move |group| {
        let roles = [Role::Admin, Role::Operator, Role::Viewer].into_iter();
        roles.chain(node.clone().map(Role::Node)).find(|role| role.group() == group)
    }
}

#[cfg(test)]
mod tests {
    use appliance_cluster::pki::authority::{Authority, Profile};
    use rustls_pki_types::pem::PemObject;

    use super::*;

    fn identity_in(user: &str, group: &str) -> Identity {
        let now = OffsetDateTime::now_utc();
        let authority = Authority::create("c0ffee", 1, now).expect("created");
        let profile = Profile::Client { user, group, member_uri: None };
        let pem = authority.issue(&profile, time::Duration::DAY, now).expect("issued");
        let der = CertificateDer::from_pem_slice(pem.certificate.as_bytes()).expect("PEM");
        identity(Some(&[der]))
    }

    fn user(name: &str, role: Role) -> Identity {
        Identity::User { name: name.to_owned(), role }
    }

    #[test]
    fn common_name_is_the_user_and_organisation_the_role() {
        assert_eq!(identity_in("admin", "appliance:admin"), user("admin", Role::Admin));
        assert_eq!(identity_in("olga", "appliance:operator"), user("olga", Role::Operator));
        assert_eq!(identity_in("vera", "appliance:viewer"), user("vera", Role::Viewer));
        let node = user("system:node:n1", Role::Node("n1".to_owned()));
        assert_eq!(identity_in("system:node:n1", "appliance:node"), node);
    }

    #[test]
    fn certificate_without_a_known_role_is_anonymous() {
        assert_eq!(identity(None), Identity::Anonymous);
        assert_eq!(identity(Some(&[CertificateDer::from(vec![0; 8])])), Identity::Anonymous);
        assert_eq!(identity_in("admin", "system:masters"), Identity::Anonymous);
        assert_eq!(
            identity_in("n1", "appliance:node"),
            Identity::Anonymous,
            "the name of a node has a prefix"
        );
    }

    #[tokio::test]
    async fn clock_in_1970_does_not_accept_an_expired_certificate() {
        let api = crate::harness::Harness::start().await;
        let is_valid_in_1970 = |ends| {
            let caller = Caller { proof: Proof::Certificate { ends }, ..api.caller().clone() };
            is_valid(api.registry.reader(), &caller, OffsetDateTime::UNIX_EPOCH)
        };
        let (now, day) = (OffsetDateTime::now_utc(), time::Duration::DAY);
        assert_eq!([is_valid_in_1970(now - day), is_valid_in_1970(now + day)], [false, true]);
    }
}
