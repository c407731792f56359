//! Decides which certificates of this node must be renewed, and issues the new certificates.
//!
//! A new certificate never expires earlier than the old one, so a wrong clock can only cause an early renewal. The
//! node keeps its private key if the key is readable, because the member's record contains the hash of the key.

use sha2::{Digest, Sha256};
use time::{Duration, OffsetDateTime};

use crate::address::Host;
use crate::pki::authority::{ADMIN_GROUP, Authority, IssueError, Pem, Profile};
use crate::pki::ca_record::{Authorities, bundle_hash};
use crate::pki::certificate::Certificate;
use crate::pki::node_keys::{NodeKeys, NodeSubject};

/// Nodes renew their certificates automatically after 60 days or earlier. So a host that was off for a month can
/// still connect.
pub(crate) const NODE_LIFETIME: Duration = Duration::days(90);

/// The lifetime of a replica's certificate. Only a member of the Raft group can renew it, and that member accepts no expired
/// one, so a device must be able to connect after more than a year. The removal of a host revokes its certificate at once.
pub(crate) const REPLICA_LIFETIME: Duration = Duration::days(3 * 365);

/// Longer, because copies of `admin.kubeconfig` are not renewed.
pub(crate) const ADMIN_LIFETIME: Duration = Duration::days(365);

/// The user name in `admin.kubeconfig`.
pub(crate) const ADMIN_USER: &str = "admin";

/// Returns the keys that the node must use now. The texts say for the log why they differ from `old`.
///
/// Without the private key of the CA, a new certificate is the error [`IssueError::NoKey`].
pub(crate) fn renew(
    old: Option<&NodeKeys>,
    authorities: &Authorities,
    subject: &NodeSubject,
    now: OffsetDateTime,
) -> Result<(NodeKeys, Vec<String>), IssueError> {
    let lifetime = if authorities.current.has_key() { NODE_LIFETIME } else { REPLICA_LIFETIME };
    let mut renewal = Renewal { old, authorities, subject, lifetime, now, reasons: Vec::new() };
    let node = renewal.node()?;
    let api = renewal.api(&node)?;
    let admin = if subject.rights.is_restricted {
        let reason = old
            .and_then(|old| old.admin.as_ref())
            .map(|_| "removed, because the host is restricted".to_owned());
        renewal.add_reason("the administrator's certificate", reason);
        None
    } else {
        Some(renewal.admin()?)
    };
    let bundle = renewal.bundle();
    Ok((NodeKeys { bundle, node, api, admin }, renewal.reasons))
}

struct Renewal<'a> {
    old: Option<&'a NodeKeys>,
    authorities: &'a Authorities,
    subject: &'a NodeSubject,
    /// Of the node's certificate.
    lifetime: Duration,
    now: OffsetDateTime,
    reasons: Vec<String>,
}

impl Renewal<'_> {
    /// Adds a reason for the log, if there is one. Returns whether there is one.
    fn add_reason(&mut self, certificate: &'static str, reason: Option<String>) -> bool {
        let is_due = reason.is_some();
        self.reasons.extend(reason.map(|reason| format!("{certificate}: {reason}")));
        is_due
    }

    /// The node's own certificate and key: the old ones, or renewed ones.
    fn node(&mut self) -> Result<Pem, IssueError> {
        let Renewal { old, authorities, subject, now, .. } = *self;
        let reason = old.map_or_else(missing, |old| self.check_node(&old.node, &authorities.current));
        let is_due = self.add_reason("the node's certificate", reason);
        if !is_due && let Some(old) = old {
            return Ok(old.node.clone());
        }

        let key = old.map(|old| old.node.key.clone()).filter(|key| rcgen::KeyPair::from_pem(key).is_ok());
        match key {
            Some(key) => {
                let profile = subject.profile();
                let certificate =
                    authorities.current.issue_for_key(&profile, &key, NODE_LIFETIME, self.issued())?;
                Ok(Pem { certificate, key })
            }
            None => authorities.current.issue(&subject.profile(), NODE_LIFETIME, now),
        }
    }

    /// The certificate that the API shows to clients during a rotation, which the previous CA issues. `None` outside of a rotation.
    fn api(&mut self, node: &Pem) -> Result<Option<String>, IssueError> {
        let Renewal { old, authorities, subject, .. } = *self;
        let old_api = old.and_then(|old| old.api.as_ref());
        let Some(previous) = authorities.previous.as_ref().filter(|_| !subject.rights.is_restricted) else {
            let reason = old_api.map(|_| "removed, because the rotation is finished".to_owned());
            self.add_reason("the certificate of the previous CA", reason);
            return Ok(None);
        };

        // At the beginning of a rotation, this is the node's certificate.
        let kept = old_api.or(old.map(|old| &old.node.certificate));
        let kept = kept.map(|certificate| Pem { certificate: certificate.clone(), key: node.key.clone() });
        let reason = kept.as_ref().map_or_else(missing, |kept| self.check_node(kept, previous));
        let is_due = self.add_reason("the certificate for clients", reason);
        match kept {
            Some(kept) if !is_due => Ok(Some(kept.certificate)),
            _ => {
                previous.issue_for_key(&subject.profile(), &node.key, NODE_LIFETIME, self.issued()).map(Some)
            }
        }
    }

    /// The certificate and key for `admin.kubeconfig`: the old ones, or new ones.
    fn admin(&mut self) -> Result<Pem, IssueError> {
        let Renewal { old, authorities, subject, now, .. } = *self;
        let is_revoked =
            old.is_some_and(|old| old.rights().admin_generation != subject.rights.admin_generation);
        let (old, uri) = (old.and_then(|old| old.admin.as_ref()), subject.admin_uri());
        let reason = old.map_or_else(missing, |old| {
            due(old, &authorities.current, ADMIN_LIFETIME, Duration::ZERO, now)
                // Certificates of older versions contain no member id, and a reseeded member has a new id.
                .or_else(|| check_uri(&old.certificate, &uri))
                .or_else(|| is_revoked.then(|| "it is revoked".to_owned()))
        });

        let is_due = self.add_reason("the administrator's certificate", reason);
        match old {
            Some(old) if !is_due => Ok(old.clone()),
            _ => {
                let anchor = &subject.rights.admin_anchor();
                let profile =
                    Profile::Client { user: ADMIN_USER, group: ADMIN_GROUP, member_uri: Some(&uri), anchor };
                authorities.current.issue(&profile, ADMIN_LIFETIME, now)
            }
        }
    }

    fn bundle(&mut self) -> Vec<String> {
        let bundle = self.authorities.bundle.clone();
        let changed = self.old.is_some_and(|old| bundle_hash(&old.bundle) != bundle_hash(&bundle));
        self.add_reason("the trusted CAs", changed.then(|| format!("now {}", bundle.len())));
        bundle
    }

    /// The time from which the lifetime of a new certificate of the node counts. The clock may have been set back since the old one.
    fn issued(&self) -> OffsetDateTime {
        let old = self.old.and_then(NodeKeys::summary);
        old.map_or(self.now, |old| self.now.max(old.expires - NODE_LIFETIME))
    }

    /// Why a certificate of the node must be renewed.
    fn check_node(&self, pem: &Pem, authority: &Authority) -> Option<String> {
        due(pem, authority, self.lifetime, early_renewal(self.subject), self.now)
            .or_else(|| check_uri(&pem.certificate, &self.subject.uri))
            .or_else(|| check_names(&pem.certificate, self.subject))
    }
}

fn missing() -> Option<String> {
    Some("it does not exist yet".to_owned())
}

/// How much earlier this node renews its certificate: up to a 15th of the lifetime. Members that joined at the same
/// time must not all renew in the same minute.
fn early_renewal(subject: &NodeSubject) -> Duration {
    let digest = Sha256::digest(&subject.uri);
    NODE_LIFETIME / 15 * i32::from(digest[0]) / i32::from(u8::MAX)
}

/// Why a certificate must be renewed, apart from the names in it.
fn due(
    pem: &Pem,
    authority: &Authority,
    lifetime: Duration,
    early: Duration,
    now: OffsetDateTime,
) -> Option<String> {
    let Ok(certificate) = Certificate::from_pem(&pem.certificate) else {
        return Some("it is damaged".to_owned());
    };
    let Ok(key) = rcgen::KeyPair::from_pem(&pem.key) else {
        return Some("its private key is damaged".to_owned());
    };
    if certificate.public_key != key.public_key_raw() {
        return Some("it does not belong to the private key".to_owned());
    }
    if !certificate.is_issued_by(authority.certificate()) {
        return Some("another CA issued it".to_owned());
    }
    if certificate.not_before > now {
        return Some("it is not valid yet, according to the clock of this host".to_owned());
    }
    let expires_soon = certificate.not_after - now < lifetime / 3 + early;
    // If the clock is behind, a new certificate would expire earlier than this one.
    let new_expires_later = now + lifetime > certificate.not_after;
    (expires_soon && new_expires_later).then(|| format!("it expires on {}", certificate.not_after.date()))
}

fn check_uri(certificate: &str, uri: &str) -> Option<String> {
    let certificate = Certificate::from_pem(certificate).ok()?;
    (certificate.uris != [uri]).then(|| "it does not contain the member id".to_owned())
}

fn check_names(certificate: &str, subject: &NodeSubject) -> Option<String> {
    let certificate = Certificate::from_pem(certificate).ok()?;
    if certificate.is_restricted != subject.rights.is_restricted {
        return Some("the rights of the host changed".to_owned());
    }
    let sorted = |hosts: &[Host]| {
        let mut texts: Vec<String> = hosts.iter().map(Host::to_string).collect();
        texts.sort();
        texts
    };
    let changed = !certificate.is_restricted && sorted(&certificate.hosts) != sorted(&subject.hosts);
    changed.then(|| "the node's names or addresses changed".to_owned())
}

#[cfg(test)]
mod tests {
    use appliance_consensus::transport::member_uri;
    use time::macros::datetime;

    use super::*;
    use crate::pki::seal::SealKey;
    use crate::pki::{ca_record, ca_rotation};
    use crate::records::CaRecord;

    const NOW: OffsetDateTime = datetime!(2026-11-20 12:00 UTC);
    const DAY: Duration = Duration::DAY;

    fn subject(address: &str) -> NodeSubject {
        NodeSubject::new(0xc0ffee, 7, "n1", &[address.parse().expect("host")])
    }

    struct Cluster {
        seal: SealKey,
        record: CaRecord,
    }

    impl Cluster {
        fn new() -> Cluster {
            let seal = SealKey::generate().expect("randomness");
            let authority = Authority::create("c0ffee", 1, NOW).expect("created");
            Cluster { record: ca_record::first_record(&authority, &seal).expect("sealed"), seal }
        }

        fn authorities(&self) -> Authorities {
            Authorities::unseal(&self.record, &self.seal).expect("opens")
        }

        fn renew(
            &self,
            old: Option<&NodeKeys>,
            subject: &NodeSubject,
            now: OffsetDateTime,
        ) -> (NodeKeys, Vec<String>) {
            renew(old, &self.authorities(), subject, now).expect("renewed")
        }
    }

    fn expires(keys: &NodeKeys) -> OffsetDateTime {
        keys.summary().expect("readable").expires
    }

    #[test]
    fn valid_keys_are_kept() {
        let (cluster, subject) = (Cluster::new(), subject("10.0.0.1"));
        let (first, reasons) = cluster.renew(None, &subject, NOW);
        assert_eq!(reasons.len(), 2, "{reasons:?}");
        let (second, reasons) = cluster.renew(Some(&first), &subject, NOW + DAY);
        assert_eq!((&second, reasons.len()), (&first, 0));
        assert_eq!(first.pin(), Some(Certificate::from_pem(&first.bundle[0]).expect("read").key_hash));
    }

    #[test]
    fn certificate_is_replaced_with_a_reason_for_the_log() {
        let (cluster, here) = (Cluster::new(), subject("10.0.0.1"));
        let (keys, _) = cluster.renew(None, &here, NOW);
        let reason = |keys: &NodeKeys, subject: &NodeSubject, now| {
            let (renewed, reasons) = cluster.renew(Some(keys), subject, now);
            assert_eq!(
                cluster.renew(Some(&renewed), subject, now).1,
                Vec::<String>::new(),
                "nothing more to renew"
            );
            let reason = reasons.into_iter().next().unwrap_or_default();
            reason.strip_prefix("the node's certificate: ").unwrap_or(&reason).to_owned()
        };
        let with = |certificate: &str, key: &str| NodeKeys {
            node: Pem { certificate: certificate.to_owned(), key: key.to_owned() },
            ..keys.clone()
        };
        let Pem { certificate, key } = keys.node.clone();
        let other = Cluster::new().renew(None, &here, NOW).0.node;

        assert_eq!(reason(&keys, &subject("10.0.0.2"), NOW), "the node's names or addresses changed");
        let reseeded = NodeSubject { uri: member_uri(1, 1), ..here.clone() };
        assert_eq!(reason(&keys, &reseeded, NOW), "it does not contain the member id");
        assert_eq!(reason(&keys, &here, NOW + 61 * DAY), "it expires on 2027-02-18");
        assert_eq!(reason(&keys, &here, NOW + 400 * DAY), "it expires on 2027-02-18");
        let foreign = with(&other.certificate, &other.key);
        assert_eq!(reason(&foreign, &here, NOW), "another CA issued it");
        assert_eq!(
            reason(&with(&certificate, &other.key), &here, NOW),
            "it does not belong to the private key"
        );
        assert_eq!(reason(&with("x", &key), &here, NOW), "it is damaged");
        assert_eq!(reason(&with(&certificate, ""), &here, NOW), "its private key is damaged");
    }

    #[test]
    fn admin_certificate_without_a_member_is_replaced() {
        let (cluster, subject) = (Cluster::new(), subject("10.0.0.1"));
        let (keys, _) = cluster.renew(None, &subject, NOW);
        let profile = Profile::Client {
            anchor: &crate::access::caller::Anchor::FIRST,
            user: ADMIN_USER,
            group: ADMIN_GROUP,
            member_uri: None,
        };
        let old = cluster.authorities().current.issue(&profile, ADMIN_LIFETIME, NOW).expect("issued");
        let old = NodeKeys { admin: Some(old), ..keys.clone() };
        let (renewed, reasons) = cluster.renew(Some(&old), &subject, NOW);
        assert_eq!(reasons, ["the administrator's certificate: it does not contain the member id"]);
        let admin = Certificate::from_pem(&renewed.admin.expect("issued").certificate).expect("read");
        assert_eq!((admin.uris, renewed.node), (vec![subject.admin_uri()], keys.node));
    }

    #[test]
    fn renewed_certificate_has_the_same_key() {
        let (cluster, subject) = (Cluster::new(), subject("10.0.0.1"));
        let (first, _) = cluster.renew(None, &subject, NOW);
        let (second, _) = cluster.renew(Some(&first), &subject, NOW + 70 * DAY);
        assert_ne!(first.node.certificate, second.node.certificate);
        assert_eq!(first.node.key, second.node.key);
        assert_eq!(first.summary().expect("read").key_hash, second.summary().expect("read").key_hash);
    }

    #[test]
    fn members_renew_on_different_days_after_two_thirds_of_the_lifetime() {
        let cluster = Cluster::new();
        let mut days: Vec<i64> = Vec::new();
        for member in 1..=40 {
            let subject = NodeSubject::new(1, member, "n1", &[]);
            let (keys, _) = cluster.renew(None, &subject, NOW);
            let is_renewed = |day: &i64| {
                let (renewed, _) = cluster.renew(Some(&keys), &subject, NOW + Duration::days(*day));
                expires(&renewed) != expires(&keys)
            };
            days.push((0..90).find(is_renewed).expect("renewed in time"));
        }
        assert!(days.iter().all(|day| (54..=61).contains(day)), "{days:?}");
        days.sort_unstable();
        days.dedup();
        assert!(days.len() > 3, "{days:?}");
    }

    #[test]
    fn certificates_stay_valid_after_renewal_with_a_wrong_clock() {
        let (cluster, subject) = (Cluster::new(), subject("10.0.0.1"));
        let (keys, _) = cluster.renew(None, &subject, NOW);
        for wrong in [OffsetDateTime::UNIX_EPOCH, NOW - 300 * DAY, NOW + 89 * DAY, NOW + 5_000 * DAY] {
            let (renewed, _) = cluster.renew(Some(&keys), &self::subject("10.0.0.2"), wrong);
            let read = Certificate::from_pem(&renewed.node.certificate).expect("read");
            assert!(read.not_before <= NOW && NOW < read.not_after, "valid on hosts with the right time");
            assert!(expires(&renewed) >= expires(&keys), "{wrong}");
            let (corrected, _) = cluster.renew(Some(&renewed), &subject, NOW);
            let admin = Certificate::from_pem(&corrected.admin.expect("admin").certificate).expect("read");
            assert!(admin.not_before <= NOW, "{wrong}");
        }
    }

    #[test]
    fn clients_get_the_old_certificate_during_a_rotation() {
        let (mut cluster, subject) = (Cluster::new(), subject("10.0.0.1"));
        let (before, _) = cluster.renew(None, &subject, NOW);
        cluster.record = ca_rotation::begin(&cluster.record, "c0ffee", &cluster.seal, NOW).expect("begins");
        let (distributing, reasons) = cluster.renew(Some(&before), &subject, NOW);
        assert_eq!((&distributing.node, distributing.bundle.len()), (&before.node, 2));
        assert_eq!(reasons, ["the trusted CAs: now 2"]);

        cluster.record = ca_rotation::advance(&cluster.record, &[], false).expect("advances");
        let (issuing, _) = cluster.renew(Some(&distributing), &subject, NOW);
        assert_eq!(issuing.api_certificate(), before.node.certificate);
        assert_ne!(issuing.node.certificate, before.node.certificate);
        assert_eq!(issuing.pin(), before.pin(), "existing join tokens stay valid");
        let current = Certificate::from_pem(&cluster.record.current.certificate).expect("read");
        assert_eq!(issuing.summary().expect("read").issuer, current.fingerprint);
        let renewed = cluster.renew(Some(&issuing), &subject, NOW + 70 * DAY).0;
        assert_ne!(renewed.api_certificate(), before.node.certificate, "renewed during the rotation");
        assert_eq!(renewed.pin(), before.pin());

        cluster.record = ca_rotation::advance(&cluster.record, &[], false).expect("advances");
        cluster.record = ca_rotation::finish(&cluster.record, &[], false).expect("finishes");
        let (after, _) = cluster.renew(Some(&issuing), &subject, NOW);
        assert_eq!((after.api.as_ref(), after.bundle.len()), (None, 1));
        assert_eq!(after.node, issuing.node, "issued once");
        assert_ne!(after.pin(), before.pin());
    }
}
