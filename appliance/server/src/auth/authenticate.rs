//! Authenticates each request, by the client certificate, the uid of a local process, or a bearer token.
//!
//! A certificate or a local uid has precedence over a token. Tokens are checked against this node's copy of the
//! records, so they work without a quorum. A revoked credential stays valid on a node until the node applies the revocation.
//! Before a node refuses a credential, it catches up with the leader, because another member may just have issued it.
//! [`host_certificates`] checks the certificates that belong to a member.

use std::time::Instant;

use appliance_cluster::access::caller::{Anchor, Caller, Identity, Proof};
use appliance_cluster::access::role::Role;
use appliance_cluster::access::token::BearerToken;
use appliance_cluster::clock;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::pki::certificate::Certificate;
use appliance_cluster::records::author::Provenance;
use appliance_cluster::records::{self, CredentialRecord};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::catch_up::CatchUp;
use super::host_certificates;

/// The start of the `Authorization` header. It is compared case-insensitively.
const SCHEME: &str = "bearer ";

/// The caller of a request. Without valid credentials it is anonymous.
pub(crate) async fn authenticate(
    cluster: &ClusterHandle,
    catch_up: Option<&CatchUp>,
    caller: Caller,
    headers: &HeaderMap,
    now: OffsetDateTime,
) -> Caller {
    let caller = with_token(caller, headers);

    let mut checked = check(cluster, &caller, now);
    if checked.is_none()
        && caller.proof != Proof::Connection
        && let Some(catch_up) = catch_up
    {
        catch_up.wait(&cluster.records).await;
        checked = check(cluster, &caller, now);
    }

    let (identity, provenance) = checked.unwrap_or((Identity::Anonymous, Provenance::default()));
    let provenance = Provenance { person: caller.provenance.person.clone(), ..provenance };
    Caller { identity, provenance, ..caller }
}

/// The caller with the bearer token of a request, if it has no other proof.
pub(crate) fn with_token(caller: Caller, headers: &HeaderMap) -> Caller {
    match bearer_token(headers).filter(|_| caller.identity == Identity::Anonymous) {
        Some(token) => Caller { proof: Proof::Token(token), ..caller },
        None => caller,
    }
}

/// Whether the credentials of a caller are still valid.
pub(crate) fn is_valid(cluster: &ClusterHandle, caller: &Caller, now: OffsetDateTime) -> bool {
    check(cluster, caller, now).is_some()
}

/// The identity that the records give a caller. If they cannot be read, it has none.
fn check(cluster: &ClusterHandle, caller: &Caller, now: OffsetDateTime) -> Option<(Identity, Provenance)> {
    let now = || clock::for_expiry(cluster.records.reader(), now);

    // A token, and a certificate that is anchored to a credential, depend on the record of that credential and on no member. For the
    // other callers, find the generation that the check of an `admin.kubeconfig` needs.
    let generation = match &caller.proof {
        Proof::Token(token) => {
            let (record, provenance) = credential(cluster, &token.id)?;
            let role = record
                .check(now(), &token.secret)
                .inspect_err(|error| tracing::debug!("credential {}: {error}", token.id));
            return Some((Identity::User { name: record.user, role: role.ok()? }, provenance));
        }
        Proof::Certificate { ends, .. } if now() > *ends => return None,
        Proof::Certificate { anchor: Anchor::Credential(id), .. } => {
            return Some((caller.identity.clone(), credential(cluster, id)?.1));
        }
        Proof::Certificate { anchor: Anchor::Member { generation }, .. } => *generation,
        Proof::Connection => 0,
    };

    let Identity::User { name, role } = caller.identity.clone() else { return None };
    let uri = caller.member.as_deref();
    let (role, provenance) = match (role, uri) {
        (role @ (Role::Node(_) | Role::Restricted(_)), _) => {
            host_certificates::of_node(cluster, role, uri).ok()??
        }
        (role, Some(uri)) => (role, host_certificates::of_admin(cluster, uri, generation).ok()??),
        (role, None) if caller.is_at_socket() => {
            // On a restricted host, a caller at the socket has only the role of a viewer.
            let role = if cluster.restricted { Role::Viewer } else { role };
            (role, Provenance::of_member(cluster.member, &cluster.node_name))
        }
        // A certificate of an older version.
        (role, None) => (role, Provenance::default()),
    };
    Some((Identity::User { name, role }, provenance))
}

fn credential(cluster: &ClusterHandle, id: &str) -> Option<(CredentialRecord, Provenance)> {
    let record = cluster.records.get_local::<CredentialRecord>(&records::credential_key(id));
    let record = record.inspect_err(|error| tracing::warn!("cannot read a credential: {error}")).ok()??.value;
    let provenance =
        Provenance { credential: Some(record.id.clone()), origin: record.origin, ..Provenance::default() };
    Some((record, provenance))
}

fn bearer_token(headers: &HeaderMap) -> Option<BearerToken> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_at_checked(SCHEME.len())?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return None;
    }
    token.trim().parse().ok()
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
    let identity = identity(certificates);
    let role = match &identity {
        Identity::User { role, .. } => Some(role.clone()),
        Identity::Anonymous => None,
    };

    Caller {
        identity,
        address,
        member: certificate.as_ref().and_then(|certificate| certificate.uris.first().cloned()),
        proof: certificate.map_or(Proof::Connection, |certificate| Proof::Certificate {
            ends: certificate.not_after,
            anchor: certificate.anchor,
            role,
        }),
        provenance: Provenance::default(),
        connected,
        is_local: false,
    }
}

/// Returns a function that finds the role of a group. The name in a node's certificate is `system:node:<name>`, as in Kubernetes.
fn role_of(name: Option<&str>) -> impl Fn(&str) -> Option<Role> {
    let node = name.and_then(|name| name.strip_prefix("system:node:")).map(str::to_owned);
    move |group| {
        let roles = [Role::Admin, Role::Operator, Role::Viewer].into_iter();
        roles
            .chain(node.clone().map(Role::Node))
            .chain(node.clone().map(Role::Restricted))
            .find(|role| role.group() == group)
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
        let profile = Profile::Client { user, group, member_uri: None, anchor: &Anchor::FIRST };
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
            let caller = Caller {
                proof: Proof::Certificate { ends, anchor: Anchor::FIRST, role: None },
                ..api.caller().clone()
            };
            is_valid(&api.cluster, &caller, OffsetDateTime::UNIX_EPOCH)
        };
        let (now, day) = (OffsetDateTime::now_utc(), time::Duration::DAY);
        assert_eq!([is_valid_in_1970(now - day), is_valid_in_1970(now + day)], [false, true]);
    }
}
