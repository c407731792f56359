//! Reads the identity of a peer from its certificate: its cluster, its member id, and whether it is a restricted node (see `restricted`).
//!
//! One of the certificate's names is a URI with both ids. TLS has verified the certificate before.

use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The server name in every node's certificate. Clients request it, because the address of a member may change. The
/// [`member_uri`] shows which member has answered.
pub const SERVER_NAME: &str = "appliance";

/// The organisation in the certificate of a restricted node.
pub const RESTRICTED_GROUP: &str = "appliance:restricted";

const SCHEME: &str = "appliance://";

/// The URI that a member's certificate must carry among its names: `appliance://<cluster>/<member>`, in 32 and 16
/// hexadecimal digits.
pub fn member_uri(cluster: u128, member: u64) -> String {
    format!("{SCHEME}{cluster:032x}/{member:016x}")
}

/// The cluster in the URI of a member. `None` for another URI.
pub fn member_cluster(uri: &str) -> Option<u128> {
    let (cluster, member) = uri.strip_prefix(SCHEME)?.split_once('/')?;
    u64::from_str_radix(member, 16).ok()?;
    u128::from_str_radix(cluster, 16).ok()
}

/// Whether the other side of a TLS connection has the certificate of a restricted node. A missing or unreadable certificate counts as
/// restricted.
pub(crate) fn is_restricted(certificates: Option<&[CertificateDer<'_>]>) -> bool {
    let certificate = certificates.and_then(<[_]>::first).and_then(|der| X509Certificate::from_der(der).ok());
    certificate.is_none_or(|(_, certificate)| {
        certificate.subject().iter_organization().any(|group| group.as_str() == Ok(RESTRICTED_GROUP))
    })
}

/// A member of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterMember {
    pub(crate) cluster: u128,
    pub(crate) id: u64,
}

impl ClusterMember {
    /// The member at the other side of a TLS connection.
    pub(crate) fn of_certificates(certificates: Option<&[CertificateDer<'_>]>) -> Option<ClusterMember> {
        ClusterMember::of_certificate(certificates?.first()?)
    }

    /// Returns `None` if the certificate names no member or several, or cannot be decoded.
    fn of_certificate(certificate: &CertificateDer<'_>) -> Option<ClusterMember> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let names = certificate.subject_alternative_name().ok()??;
        let members = names.value.general_names.iter().filter_map(|name| match name {
            GeneralName::URI(uri) => ClusterMember::of_uri(uri),
            _ => None,
        });
        let mut members: Vec<ClusterMember> = members.collect();
        members.dedup();
        match members[..] {
            [member] => Some(member),
            _ => None,
        }
    }

    /// Accepts only the spelling of [`member_uri`], so that one member has one URI.
    fn of_uri(uri: &str) -> Option<ClusterMember> {
        let (cluster, member) = uri.strip_prefix(SCHEME)?.split_once('/')?;
        let cluster = u128::from_str_radix(cluster, 16).ok()?;
        let member = u64::from_str_radix(member, 16).ok()?;
        (member_uri(cluster, member) == uri).then_some(ClusterMember { cluster, id: member })
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, SanType, string::Ia5String};

    use super::*;

    fn certificate(uris: &[&str]) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(vec![SERVER_NAME.to_owned()]).unwrap();
        for uri in uris {
            params.subject_alt_names.push(SanType::URI(Ia5String::try_from(*uri).unwrap()));
        }
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().into()
    }

    #[test]
    fn member_is_read_from_the_certificate() {
        let uri = member_uri(0xc1, 0xffff_0000_0000_0001);
        assert_eq!(uri, "appliance://000000000000000000000000000000c1/ffff000000000001");
        let member = ClusterMember { cluster: 0xc1, id: 0xffff_0000_0000_0001 };
        assert_eq!(
            ClusterMember::of_certificate(&certificate(&["https://example.org/", &uri])),
            Some(member)
        );
        assert_eq!(ClusterMember::of_certificate(&certificate(&[&uri, &uri])), Some(member));
    }

    #[test]
    fn certificate_without_exactly_one_member_is_refused() {
        let (one, two) = (member_uri(1, 1), member_uri(1, 2));
        assert_eq!(ClusterMember::of_certificate(&certificate(&[])), None);
        assert_eq!(ClusterMember::of_certificate(&certificate(&[&one, &two])), None);
        assert_eq!(ClusterMember::of_certificate(&CertificateDer::from(vec![0x30; 64])), None);
        for spelling in [
            "appliance://1/1",
            "appliance://000000000000000000000000000000C1/0000000000000001",
            "appliance://000000000000000000000000000000c1/0000000000000001/",
            "appliance://+00000000000000000000000000000c1/0000000000000001",
        ] {
            assert_eq!(ClusterMember::of_certificate(&certificate(&[spelling])), None, "{spelling}");
        }
    }
}
