//! Parses X.509 certificates into the fields that the cluster uses.
//!
//! Does not verify signatures: rustls verifies the certificates of peers and clients, and all others come from this
//! node's disk or store.

use std::net::IpAddr;

use appliance_consensus::transport::RESTRICTED_GROUP;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509CertificationRequest};

use crate::access::caller::Anchor;
use crate::access::token::hex;
use crate::address::Host;

/// A parsed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// SHA-256 of the certificate, in hexadecimal.
    pub fingerprint: String,
    /// SHA-256 of its SubjectPublicKeyInfo, in hexadecimal.
    pub(crate) key_hash: String,
    pub public_key: Vec<u8>,
    pub(crate) not_before: OffsetDateTime,
    pub not_after: OffsetDateTime,
    /// Whether it can issue certificates.
    pub(crate) is_authority: bool,
    /// The host names and addresses in it.
    pub hosts: Vec<Host>,
    pub uris: Vec<String>,
    /// The first common name.
    pub common_name: String,
    /// Whether it belongs to a restricted node.
    pub is_restricted: bool,
    /// For a client certificate: the record in the store on which it depends, and through which it is revoked.
    pub anchor: Anchor,
    /// The key identifier of the issuer.
    issuer_key: Option<Vec<u8>>,
    /// The key identifier of this certificate.
    subject_key: Option<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid certificate: {0}")]
pub struct InvalidCertificate(String);

impl Certificate {
    /// Parses the first certificate in a PEM text.
    pub fn from_pem(pem: &str) -> Result<Certificate, InvalidCertificate> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes())
            .map_err(|error| InvalidCertificate(error.to_string()))?;
        Certificate::from_der(&der)
    }

    pub fn from_der(der: &[u8]) -> Result<Certificate, InvalidCertificate> {
        let (_, read) =
            X509Certificate::from_der(der).map_err(|error| InvalidCertificate(error.to_string()))?;
        let names = || read.subject().iter_common_name();
        let mut certificate = Certificate {
            fingerprint: hex(&Sha256::digest(der)),
            key_hash: hex(&Sha256::digest(read.public_key().raw)),
            public_key: read.public_key().subject_public_key.data.to_vec(),
            not_before: read.validity().not_before.to_datetime(),
            not_after: read.validity().not_after.to_datetime(),
            is_authority: read.is_ca(),
            hosts: Vec::new(),
            uris: Vec::new(),
            common_name: names().find_map(|name| name.as_str().ok()).unwrap_or_default().to_owned(),
            is_restricted: read
                .subject()
                .iter_organization()
                .any(|group| group.as_str() == Ok(RESTRICTED_GROUP)),
            anchor: Anchor::from_unit(
                read.subject().iter_organizational_unit().find_map(|unit| unit.as_str().ok()),
            ),
            issuer_key: None,
            subject_key: None,
        };

        for extension in read.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(issuer) => {
                    certificate.issuer_key = issuer.key_identifier.as_ref().map(|key| key.0.to_vec());
                }
                ParsedExtension::SubjectKeyIdentifier(key) => certificate.subject_key = Some(key.0.to_vec()),
                ParsedExtension::SubjectAlternativeName(names) => {
                    names.general_names.iter().for_each(|name| certificate.add_name(name));
                }
                _ => {}
            }
        }
        Ok(certificate)
    }

    fn add_name(&mut self, name: &GeneralName<'_>) {
        match name {
            GeneralName::DNSName(name) => self.hosts.push(Host::Name((*name).to_owned())),
            GeneralName::IPAddress(bytes) => self.hosts.extend(address(bytes).map(Host::Address)),
            GeneralName::URI(uri) => self.uris.push((*uri).to_owned()),
            _ => {}
        }
    }

    /// Whether this certificate names the key of `authority` as its issuer. The signature is not checked.
    pub(crate) fn is_issued_by(&self, authority: &Certificate) -> bool {
        self.issuer_key.is_some() && self.issuer_key == authority.subject_key
    }
}

/// The `key_hash` that a certificate for this request would have. The signature of the request is not checked.
pub(crate) fn requested_key_hash(pem: &str) -> Option<String> {
    let der = CertificateSigningRequestDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, request) = X509CertificationRequest::from_der(&der).ok()?;

    Some(hex(&Sha256::digest(request.certification_request_info.subject_pki.raw)))
}

/// Splits a PEM text into its certificates.
pub(crate) fn split_bundle(pem: &str) -> Vec<String> {
    const END: &str = "-----END CERTIFICATE-----";
    pem.split_inclusive(END)
        .filter(|part| part.contains(END))
        .map(|part| format!("{}\n", part.trim_start()))
        .collect()
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use time::Duration;
    use time::macros::datetime;

    use super::*;
    use crate::pki::authority::{Authority, Profile};

    const NOW: OffsetDateTime = datetime!(2026-11-20 12:00 UTC);

    #[test]
    fn issued_certificate_is_parsed() {
        let authority = Authority::create("c0ffee", 1, NOW).expect("created");
        let hosts: Vec<Host> = ["n1", "10.0.0.1", "fd00::1"].map(|host| host.parse().expect("host")).to_vec();
        let profile = Profile::Node { name: "n1", hosts: &hosts, uri: "appliance://a/b" };
        let pem = authority.issue(&profile, Duration::days(90), NOW).expect("issued");

        let read = Certificate::from_pem(&pem.certificate).expect("read");
        let issuer = Certificate::from_pem(&authority.pem().certificate).expect("read");
        assert_eq!(
            (read.hosts.as_slice(), read.uris.as_slice()),
            (&hosts[..], &["appliance://a/b".to_owned()][..])
        );
        assert_eq!(read.common_name, "system:node:n1");
        assert_eq!(read.not_after, NOW + Duration::days(90));
        assert!(issuer.is_authority && !read.is_authority);
        assert!(read.is_issued_by(&issuer) && !issuer.is_issued_by(&read));
        let other = Authority::create("c0ffee", 1, NOW).expect("created");
        let other = Certificate::from_pem(&other.pem().certificate).expect("read");
        assert!(!read.is_issued_by(&other), "another authority with the same name");
    }

    #[test]
    fn bundle_is_split_into_certificates() {
        let pems: Vec<String> = (0..3)
            .map(|n| Authority::create("c0ffee", n, NOW).expect("created").pem().certificate.clone())
            .collect();
        let parts = split_bundle(&format!("# ours\n{}\n\n{}{}junk", pems[0], pems[1], pems[2]));
        let prints = |pems: &[String]| -> Vec<String> {
            pems.iter().map(|pem| Certificate::from_pem(pem).expect("read").fingerprint).collect()
        };
        assert_eq!(prints(&parts), prints(&pems));
        assert!(split_bundle("nothing").is_empty());
        Certificate::from_pem("x").expect_err("no certificate");
        Certificate::from_der(&[0x30; 9]).expect_err("no certificate");
    }
}
