//! Creates certificate authorities (CAs) and certificates.
//!
//! As in Kubernetes, the common name of a certificate is the user, and the organisation is the group. Only the public
//! key of a certificate request is used, never the names in it.

use appliance_consensus::transport::RESTRICTED_GROUP;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use time::{Duration, OffsetDateTime};

use crate::access::caller::Anchor;
use crate::address::Host;
use crate::clock;
use crate::pki::certificate::{Certificate, InvalidCertificate};

/// Precedes the generation in the name of a CA, as in `appliance cluster ID authority 2`. The first CA of a cluster has neither.
const GENERATION_WORD: &str = " authority ";

/// How long a CA is valid, which is longer than any host is in use. `appliance ctl ca rotate` replaces a CA earlier.
const AUTHORITY_LIFETIME: Duration = Duration::days(20 * 365);

/// The certificates of clients are valid from this time before they are issued, for hosts whose clock is behind.
const CLOCK_SKEW: Duration = Duration::hours(24);

const SERIAL_BYTES: usize = 16;

/// A host name in the certificate of every node that is not restricted.
/// Clients verify it instead of the address (`tls-server-name`).
pub const COMMON_SERVER_NAME: &str = "appliance";

/// The group of administrators.
pub(crate) const ADMIN_GROUP: &str = "appliance:admin";

/// The group of every node.
pub(crate) const NODE_GROUP: &str = "appliance:node";

/// The prefix of the common name of a node.
pub(crate) const NODE_USER_PREFIX: &str = "system:node:";

/// Why no certificate was issued.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error("invalid certificate request: {0}")]
    Request(String),
    #[error("cannot create a certificate: {0}")]
    Create(#[from] rcgen::Error),
    #[error("cannot create a certificate: {0}")]
    Failed(String),
    #[error(
        "this host has no key of the CA, because only the voters and learners have it; send the request to one of them, or \
         ask for a bearer token"
    )]
    NoKey,
}

/// The holder of a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Profile<'a> {
    /// A member, as server and as client. The URI contains the member id.
    Node { name: &'a str, hosts: &'a [Host], uri: &'a str },
    /// A restricted member. It is no server, so its certificate has no host names.
    Restricted { name: &'a str, uri: &'a str },
    /// A user or program. With `member_uri`, the certificate is revoked when that member is removed.
    Client { user: &'a str, group: &'a str, member_uri: Option<&'a str>, anchor: &'a Anchor },
}

/// A certificate authority.
#[derive(Debug)]
pub struct Authority {
    pem: Pem,
    certificate: Certificate,
    /// `None` without the private key.
    issuer: Option<Issuer<'static, KeyPair>>,
}

/// A certificate and its private key, PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Pem {
    pub certificate: String,
    pub key: String,
}

/// Does not print the private key.
impl std::fmt::Debug for Pem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pem").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates a CA. The first one of a cluster has generation 1.
    pub fn create(cluster_id: &str, generation: u64, now: OffsetDateTime) -> Result<Authority, IssueError> {
        let name = match generation {
            0 | 1 => format!("appliance cluster {cluster_id}"),
            _ => format!("appliance cluster {cluster_id}{GENERATION_WORD}{generation}"),
        };
        Authority::self_signed(&name, &KeyPair::generate()?, now)
    }

    /// The same CA with a certificate that is valid at `now`, and at all times at which the old one is.
    pub(crate) fn extended(&self, now: OffsetDateTime) -> Result<Authority, IssueError> {
        let issued = now.max(self.certificate.not_after - AUTHORITY_LIFETIME);
        Authority::self_signed(&self.certificate.common_name, &KeyPair::from_pem(&self.pem.key)?, issued)
    }

    fn self_signed(name: &str, key: &KeyPair, now: OffsetDateTime) -> Result<Authority, IssueError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(name, None);
        params.not_before = OffsetDateTime::UNIX_EPOCH;
        params.not_after = now.max(clock::EARLIEST) + AUTHORITY_LIFETIME;
        params.serial_number = Some(serial()?);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(key)?;
        let pem = Pem { certificate: certificate.pem(), key: key.serialize_pem() };
        Authority::from_pem(pem).map_err(IssueError::Failed)
    }

    /// Loads a CA from its certificate and private key. The error says why they are not those of a CA.
    pub fn from_pem(pem: Pem) -> Result<Authority, String> {
        let certificate = Certificate::from_pem(&pem.certificate).map_err(|error| error.to_string())?;
        let key = KeyPair::from_pem(&pem.key).map_err(|error| format!("invalid private key: {error}"))?;
        if !certificate.is_authority {
            return Err("the certificate is not that of a CA".to_owned());
        }
        if certificate.public_key != key.public_key_raw() {
            return Err("the private key does not belong to the certificate".to_owned());
        }
        let der = CertificateDer::from_pem_slice(pem.certificate.as_bytes())
            .map_err(|error| format!("invalid certificate: {error}"))?;
        let issuer = Issuer::from_ca_cert_der(&der, key).map_err(|error| error.to_string())?;
        Ok(Authority { pem, certificate, issuer: Some(issuer) })
    }

    /// A CA whose private key this host does not have, so that it cannot issue certificates.
    pub(crate) fn without_key(certificate: &str) -> Result<Authority, InvalidCertificate> {
        let pem = Pem { certificate: certificate.to_owned(), key: String::new() };
        Ok(Authority { certificate: Certificate::from_pem(certificate)?, pem, issuer: None })
    }

    pub(crate) fn has_key(&self) -> bool {
        self.issuer.is_some()
    }

    pub fn pem(&self) -> &Pem {
        &self.pem
    }

    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Issues a certificate for a new private key.
    pub fn issue(
        &self,
        profile: &Profile<'_>,
        lifetime: Duration,
        now: OffsetDateTime,
    ) -> Result<Pem, IssueError> {
        let key = KeyPair::generate()?;
        let certificate = self.sign(profile, &key, lifetime, now)?;
        Ok(Pem { certificate, key: key.serialize_pem() })
    }

    /// Issues a certificate for an existing private key.
    pub(crate) fn issue_for_key(
        &self,
        profile: &Profile<'_>,
        key: &str,
        lifetime: Duration,
        now: OffsetDateTime,
    ) -> Result<String, IssueError> {
        self.sign(profile, &KeyPair::from_pem(key)?, lifetime, now)
    }

    /// Issues a certificate for the public key in a certificate request.
    pub(crate) fn issue_for_request(
        &self,
        profile: &Profile<'_>,
        request: &str,
        lifetime: Duration,
        now: OffsetDateTime,
    ) -> Result<String, IssueError> {
        let request = CertificateSigningRequestParams::from_pem(request)
            .map_err(|error| IssueError::Request(error.to_string()))?;
        let certificate = self.sign(profile, &request.public_key, lifetime, now)?;
        // If the signature algorithm in the request does not fit its key, the certificate is unusable.
        match Certificate::from_pem(&certificate) {
            Ok(read) if read.public_key == request.public_key.der_bytes() => Ok(certificate),
            _ => Err(IssueError::Request("the type of its key is not supported".to_owned())),
        }
    }

    /// Signs a certificate for `key`, and returns it as PEM.
    ///
    /// The certificate of a node is valid from 1970 on, like that of the CA. So it also works on hosts without a clock, and if it was
    /// issued while the clock was ahead.
    fn sign(
        &self,
        profile: &Profile<'_>,
        key: &impl PublicKeyData,
        lifetime: Duration,
        now: OffsetDateTime,
    ) -> Result<String, IssueError> {
        let issuer = self.issuer.as_ref().ok_or(IssueError::NoKey)?;
        let mut params = profile.params()?;
        params.not_before = match profile {
            Profile::Node { .. } | Profile::Restricted { .. } => OffsetDateTime::UNIX_EPOCH,
            Profile::Client { .. } => OffsetDateTime::UNIX_EPOCH.max(now - CLOCK_SKEW),
        };
        params.not_after = now.max(clock::EARLIEST) + lifetime;
        params.serial_number = Some(serial()?);
        Ok(params.signed_by(key, issuer)?.pem())
    }
}

impl Profile<'_> {
    fn params(&self) -> Result<CertificateParams, rcgen::Error> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        match self {
            Profile::Node { name, hosts, uri } => {
                params.distinguished_name = subject(&format!("{NODE_USER_PREFIX}{name}"), Some(NODE_GROUP));
                params.extended_key_usages =
                    vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
                params.subject_alt_names = hosts.iter().map(alternative_name).collect::<Result<_, _>>()?;
                params.subject_alt_names.push(SanType::URI((*uri).try_into()?));
            }
            Profile::Restricted { name, uri } => {
                params.distinguished_name =
                    subject(&format!("{NODE_USER_PREFIX}{name}"), Some(RESTRICTED_GROUP));
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
                params.subject_alt_names.push(SanType::URI((*uri).try_into()?));
            }
            Profile::Client { user, group, member_uri, anchor } => {
                params.distinguished_name = subject(user, Some(group));
                if let Some(unit) = anchor.to_unit() {
                    params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
                }
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
                if let Some(uri) = member_uri {
                    params.subject_alt_names.push(SanType::URI((*uri).try_into()?));
                }
            }
        }
        Ok(params)
    }
}

fn subject(name: &str, group: Option<&str>) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    if let Some(group) = group {
        subject.push(DnType::OrganizationName, group);
    }
    subject
}

fn serial() -> Result<SerialNumber, IssueError> {
    let mut bytes = [0; SERIAL_BYTES];
    getrandom::fill(&mut bytes).map_err(|error| IssueError::Failed(error.to_string()))?;
    // Positive, and without a leading zero byte.
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

fn alternative_name(host: &Host) -> Result<SanType, rcgen::Error> {
    Ok(match host {
        Host::Address(address) => SanType::IpAddress(*address),
        Host::Name(name) => SanType::DnsName(name.as_str().try_into()?),
    })
}

/// Whether an authority has replaced an earlier one of its cluster.
pub(crate) fn is_from_rotation(authority: &Certificate) -> bool {
    authority.common_name.contains(GENERATION_WORD)
}

#[cfg(test)]
mod tests {
    use time::macros::datetime;

    use super::*;

    const NOW: OffsetDateTime = datetime!(2026-11-20 12:00 UTC);
    const DAY: Duration = Duration::DAY;

    fn authority() -> Authority {
        Authority::create("c0ffee", 1, NOW).expect("created")
    }

    fn client() -> Profile<'static> {
        Profile::Client {
            anchor: &Anchor::FIRST,
            user: "olga",
            group: "appliance:operator",
            member_uri: None,
        }
    }

    fn node() -> Profile<'static> {
        Profile::Node { name: "n1", hosts: &[], uri: "appliance://c/1" }
    }

    fn read(pem: &str) -> Certificate {
        Certificate::from_pem(pem).expect("a certificate")
    }

    #[test]
    fn authority_is_loaded_from_its_pem() {
        let first = authority();
        let again = Authority::from_pem(first.pem().clone()).expect("read back");
        let pem = again.issue(&node(), DAY, NOW).expect("issued");
        assert!(read(&pem.certificate).is_issued_by(first.certificate()));
        assert_eq!(again.certificate(), first.certificate());
    }

    #[test]
    fn invalid_authority_is_refused_with_the_reason() {
        let authority = authority();
        let refusal = |certificate: &str, key: &str| {
            let pem = Pem { certificate: certificate.to_owned(), key: key.to_owned() };
            Authority::from_pem(pem).expect_err("refused")
        };
        let Pem { certificate, key } = authority.pem().clone();
        let issued = authority.issue(&client(), DAY, NOW).expect("issued");
        let other = Authority::create("beef", 1, NOW).expect("created");

        assert!(refusal("", &key).starts_with("invalid certificate"));
        assert!(refusal(&certificate, "").starts_with("invalid private key"));
        assert_eq!(refusal(&issued.certificate, &issued.key), "the certificate is not that of a CA");
        assert_eq!(
            refusal(&certificate, &other.pem().key),
            "the private key does not belong to the certificate"
        );
    }

    #[test]
    fn names_in_a_certificate_request_are_ignored() {
        let key = KeyPair::generate().expect("key");
        let mut params = CertificateParams::new(vec!["evil.example".to_owned()]).expect("params");
        params.distinguished_name = subject("admin", Some(ADMIN_GROUP));
        let request = params.serialize_request(&key).expect("request").pem().expect("PEM");

        let issued = authority().issue_for_request(&node(), &request, DAY, NOW).expect("issued");
        let issued = read(&issued);
        assert_eq!(issued.public_key, key.public_key_raw());
        assert_eq!((issued.common_name.as_str(), issued.hosts.len()), ("system:node:n1", 0));

        // One character of the signature is changed.
        let damaged = {
            let mut lines: Vec<String> = request.lines().map(str::to_owned).collect();
            let last = lines.len() - 2;
            let flipped = if lines[last].starts_with('A') { "B" } else { "A" };
            lines[last].replace_range(0..1, flipped);
            lines.join("\n")
        };
        for invalid in ["", "nonsense", &damaged, &authority().pem().certificate] {
            authority().issue_for_request(&client(), invalid, DAY, NOW).expect_err("refused");
        }
    }

    #[test]
    fn certificate_issued_with_a_wrong_clock_is_valid_now() {
        let authority = authority();
        let valid_at = |pem: &str, time| {
            let read = read(pem);
            read.not_before <= time && time < read.not_after
        };
        let ahead = authority.issue(&node(), 90 * DAY, NOW + 400 * DAY).expect("issued");
        assert!(valid_at(&ahead.certificate, NOW), "issued a year ahead");
        let behind = authority.issue(&node(), 90 * DAY, OffsetDateTime::UNIX_EPOCH).expect("issued");
        assert!(valid_at(&behind.certificate, NOW + DAY), "issued in 1970");
        let client = authority.issue(&client(), DAY, NOW + 400 * DAY).expect("issued");
        assert!(
            !valid_at(&client.certificate, NOW),
            "a client certificate is valid for the requested time only"
        );
    }

    #[test]
    fn authority_from_a_wrong_clock_is_valid_now() {
        for wrong in [OffsetDateTime::UNIX_EPOCH, NOW + 400 * DAY] {
            let read = Authority::create("c0ffee", 1, wrong).expect("created").certificate;
            assert!(read.not_before <= NOW && NOW + 365 * DAY < read.not_after, "{wrong}");
        }
    }

    #[test]
    fn extended_authority_has_the_same_key_and_certificates() {
        let (old, later) = (authority(), NOW + 30 * 365 * DAY);
        let issued = read(&old.issue(&node(), DAY, NOW).expect("issued").certificate);
        let new = old.extended(later).expect("extended").certificate;
        assert!(issued.is_issued_by(&new) && later < new.not_after);
        assert_eq!(
            (&new.key_hash, &new.common_name),
            (&old.certificate.key_hash, &old.certificate.common_name)
        );
        let unchanged = old.extended(OffsetDateTime::UNIX_EPOCH).expect("extended").certificate;
        assert_eq!(unchanged.not_after, old.certificate.not_after);
    }

    #[test]
    fn serial_numbers_differ_and_private_keys_are_not_printed() {
        let authority = authority();
        let key = KeyPair::generate().expect("key").serialize_pem();
        let one = authority.issue_for_key(&node(), &key, DAY, NOW).expect("issued");
        let two = authority.issue_for_key(&node(), &key, DAY, NOW).expect("issued");
        assert_ne!(read(&one).fingerprint, read(&two).fingerprint);
        assert_eq!(read(&one).key_hash, read(&two).key_hash);
        let printed = format!("{authority:?} {:?}", authority.pem());
        assert!(!printed.contains("PRIVATE"), "{printed}");
    }
}
