//! Checks the certificate of a member that this node connects to.
//!
//! The certificate must have the name that all members have. The name in the handshake can be another one, which is only for a load
//! balancer. A node that joins knows only the hash of the key of its authority, from the token. Members send the certificate of their
//! authority behind their own, and the one with the expected key becomes the only root certificate.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::pki::authority::COMMON_SERVER_NAME;
use crate::pki::certificate::Certificate;

/// Trusts members whose authority has a key with this SHA-256.
pub fn pinned_config(key_hash: &str) -> Result<Arc<ClientConfig>, Error> {
    Ok(Arc::new(client_config(Trusted::Pinned(key_hash.to_owned()))?.with_no_client_auth()))
}

/// Like [`pinned_config`], but accepts an expired certificate too. No secret may be sent with this configuration.
pub(crate) fn pinned_config_without_clock(key_hash: &str) -> Result<Arc<ClientConfig>, Error> {
    Ok(Arc::new(client_config(Trusted::PinnedWithoutClock(key_hash.to_owned()))?.with_no_client_auth()))
}

pub(super) fn client_config(trusted: Trusted) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = Arc::new(MemberVerifier { trusted, provider: provider.clone() });
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier))
}

/// The authorities whose members are trusted.
#[derive(Debug)]
pub(super) enum Trusted {
    Known(Arc<RootCertStore>),
    /// The authority whose key has this SHA-256.
    Pinned(String),
    /// Like `Pinned`, for a host whose clock may be wrong: the dates of the member's certificate are not checked.
    PinnedWithoutClock(String),
}

#[derive(Debug)]
struct MemberVerifier {
    trusted: Trusted,
    provider: Arc<CryptoProvider>,
}

impl MemberVerifier {
    fn roots(&self, certificates: &[CertificateDer<'_>]) -> Result<Arc<RootCertStore>, Error> {
        let key_hash = match &self.trusted {
            Trusted::Known(roots) => return Ok(roots.clone()),
            Trusted::Pinned(key_hash) | Trusted::PinnedWithoutClock(key_hash) => key_hash,
        };
        let is_pinned = |der: &&CertificateDer<'_>| {
            Certificate::from_der(der).is_ok_and(|read| read.is_authority && read.key_hash == *key_hash)
        };

        let authority = certificates.iter().find(is_pinned);
        let authority = authority.ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        Ok(Arc::new(roots))
    }
}

/// The last second in which a certificate is valid.
fn end_of(certificate: &CertificateDer<'_>) -> Option<UnixTime> {
    let seconds = Certificate::from_der(certificate).ok()?.not_after.unix_timestamp();

    Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().ok()?)))
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verifier =
            WebPkiServerVerifier::builder_with_provider(self.roots(intermediates)?, self.provider.clone());
        let verifier = verifier.build().map_err(|error| Error::General(error.to_string()))?;
        let name =
            ServerName::try_from(COMMON_SERVER_NAME).map_err(|error| Error::General(error.to_string()))?;

        let now = match self.trusted {
            Trusted::PinnedWithoutClock(_) => end_of(end_entity).unwrap_or(now),
            Trusted::Known(_) | Trusted::Pinned(_) => now,
        };
        verifier.verify_server_cert(end_entity, intermediates, &name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
