//! The certificates and private keys of this node, and the certificate authorities (CAs) that it trusts.

use appliance_consensus::transport::member_uri;
use time::OffsetDateTime;

use crate::access::caller::Anchor;
use crate::address::Host;
use crate::pki::authority::{COMMON_SERVER_NAME, Pem, Profile};
use crate::pki::ca_record::bundle_hash;
use crate::pki::certificate::Certificate;
use crate::records::MemberRecord;

/// The names in the certificates of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSubject {
    /// The node name.
    pub name: String,
    /// The host names and addresses that clients and peers connect to.
    pub hosts: Vec<Host>,
    /// `appliance://<cluster>/<member>`
    pub uri: String,
    pub rights: Rights,
}

/// What the record of a member decides about its certificates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    /// A restricted node may not change policy, and gets no `admin.kubeconfig`.
    pub is_restricted: bool,
    /// How often the certificate in `admin.kubeconfig` was revoked. Only a certificate with this number is valid.
    pub admin_generation: u32,
}

impl From<&MemberRecord> for Rights {
    fn from(record: &MemberRecord) -> Rights {
        Rights { is_restricted: record.restricted, admin_generation: record.admin_generation }
    }
}

impl Rights {
    pub(crate) fn admin_anchor(self) -> Anchor {
        Anchor::Member { generation: self.admin_generation }
    }
}

impl NodeSubject {
    /// `addresses` are the advertised addresses. Names that every node has are added.
    pub fn new(cluster: u128, member: u64, name: &str, addresses: &[Host]) -> NodeSubject {
        NodeSubject {
            name: name.to_owned(),
            hosts: hosts(name, addresses),
            uri: member_uri(cluster, member),
            rights: Rights::default(),
        }
    }

    /// Replaces the advertised addresses.
    pub(crate) fn set_hosts(&mut self, addresses: &[Host]) {
        self.hosts = hosts(&self.name, addresses);
    }

    pub fn profile(&self) -> Profile<'_> {
        match self.rights.is_restricted {
            true => Profile::Restricted { name: &self.name, uri: &self.uri },
            false => Profile::Node { name: &self.name, hosts: &self.hosts, uri: &self.uri },
        }
    }

    /// `appliance://<cluster>/admin-of/<member>`, for the certificate in `admin.kubeconfig`.
    ///
    /// The URI names the member, so that the removal of the member revokes the certificate. It differs from the member's own URI, so that
    /// peers do not accept the certificate, because the kubeconfig is copied to other hosts.
    pub(crate) fn admin_uri(&self) -> String {
        let (cluster, member) = self.uri.rsplit_once('/').unwrap_or_default();
        format!("{cluster}/admin-of/{member}")
    }
}

/// The names and addresses in a node's certificate, without duplicates.
fn hosts(node_name: &str, addresses: &[Host]) -> Vec<Host> {
    let names = [node_name, COMMON_SERVER_NAME, "localhost", "127.0.0.1", "::1"];
    // Clients cannot connect to a node name that is not a DNS name.
    let names = names.into_iter().filter_map(|name| name.parse().ok());
    let mut hosts: Vec<Host> = Vec::new();
    for host in names.chain(addresses.iter().cloned()) {
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    hosts
}

/// The keys of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeKeys {
    /// The certificates of all trusted CAs, PEM.
    pub bundle: Vec<String>,
    /// The node's certificate and private key. The node shows this certificate to peers, and to clients unless `api` is set.
    pub node: Pem,
    /// During a rotation of the CA: the certificate that the node shows to clients. It is from the previous CA, for the same private key.
    pub api: Option<String>,
    /// For `admin.kubeconfig`. A restricted node has none, and a new one may have none until it has received the cluster's records.
    pub admin: Option<Pem>,
}

/// What the member's record contains about its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySummary {
    /// SHA-256 of the public key.
    pub(crate) key_hash: String,
    /// The [`bundle_hash`] of the trusted CAs.
    pub(crate) bundle_hash: String,
    /// SHA-256 of the certificate of the issuing CA; empty if that CA is not trusted.
    pub issuer: String,
    pub expires: OffsetDateTime,
}

impl NodeKeys {
    /// The rights for which the certificates were issued.
    pub fn rights(&self) -> Rights {
        let admin = self.admin.as_ref().and_then(|admin| Certificate::from_pem(&admin.certificate).ok());
        Rights {
            is_restricted: Certificate::from_pem(&self.node.certificate).is_ok_and(|read| read.is_restricted),
            admin_generation: match admin.map(|admin| admin.anchor) {
                Some(Anchor::Member { generation }) => generation,
                _ => 0,
            },
        }
    }

    /// The certificate for clients.
    pub(crate) fn api_certificate(&self) -> &str {
        self.api.as_deref().unwrap_or(&self.node.certificate)
    }

    /// The trusted CA that issued `certificate`. The node sends both in the TLS handshake, because a joining node knows only the hash of
    /// the CA's key.
    pub(crate) fn issuer_of(&self, certificate: &str) -> Option<&str> {
        let issued = Certificate::from_pem(certificate).ok()?;
        let issuer = self.bundle.iter().find(|authority| {
            Certificate::from_pem(authority).is_ok_and(|authority| issued.is_issued_by(&authority))
        });
        issuer.map(String::as_str)
    }

    /// Describes the keys for the member's record. `None` if the node's certificate cannot be read.
    pub fn summary(&self) -> Option<KeySummary> {
        let certificate = Certificate::from_pem(&self.node.certificate).ok()?;
        let issuer = self.issuer_of(&self.node.certificate).and_then(|pem| Certificate::from_pem(pem).ok());
        Some(KeySummary {
            key_hash: certificate.key_hash,
            bundle_hash: bundle_hash(&self.bundle),
            issuer: issuer.map(|issuer| issuer.fingerprint).unwrap_or_default(),
            expires: certificate.not_after,
        })
    }

    /// The key hash in join tokens: the hash of the CA that issued the certificate for clients.
    pub fn pin(&self) -> Option<String> {
        let issuer = self.issuer_of(self.api_certificate())?;
        Certificate::from_pem(issuer).ok().map(|issuer| issuer.key_hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{MemberId, member_of_uri};

    #[test]
    fn hosts_are_listed_once() {
        let found = hosts("localhost", &["10.0.0.1".parse().expect("host")]);
        let found: Vec<String> = found.iter().map(Host::to_string).collect();
        assert_eq!(found, ["localhost", "appliance", "127.0.0.1", "::1", "10.0.0.1"]);
        assert_eq!(hosts("-odd_", &[]).len(), 4, "an invalid DNS name is left out");
    }

    #[test]
    fn admin_uri_contains_the_member_id() {
        let subject = NodeSubject::new(0xc0ffee, 7, "n1", &[]);
        assert_eq!(subject.uri, "appliance://00000000000000000000000000c0ffee/0000000000000007");
        let admin = subject.admin_uri();
        assert_eq!(admin, "appliance://00000000000000000000000000c0ffee/admin-of/0000000000000007");
        assert_eq!(member_of_uri(&admin), Some(MemberId(7)));
    }
}
