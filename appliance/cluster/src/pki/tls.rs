//! The TLS configurations of the API and of the connections between members.
//!
//! The API accepts clients without a certificate, because bearer tokens need none. Members must present one to each
//! other. The server also sends the certificate of its authority, because a node that joins knows only the hash of the
//! authority's key.

use std::sync::Arc;

use appliance_consensus::transport::PeerTls;
use rustls::server::{ServerSessionMemoryCache, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::pki::member_verifier::{self, Trusted};
use crate::pki::node_keys::NodeKeys;

/// With HTTP/2 a client with many watches needs one connection.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Sessions that clients can resume. A new configuration starts without sessions, so a change of the trusted
/// authorities also applies to them.
const SESSIONS_MAX: usize = 128;

/// The advice for a host that has lost its certificate. A host with the seal key never needs it, because it issues a new one itself.
pub(super) const NEW_CERTIFICATE: &str = "The rules of this host stay in force. Restore the folder pki from a backup, or run \
    \"appliance reset\" here, and let the host join again under its name. The cluster then names the \"member replace\" that \
    admits it with its labels and its rules";

#[derive(Debug, thiserror::Error)]
#[error("cannot use the node's certificate in the data directory: {0}. {NEW_CERTIFICATE}")]
pub struct TlsError(String);

pub fn api_config(keys: &NodeKeys) -> Result<Arc<ServerConfig>, TlsError> {
    let (chain, key) = certificate_chain(keys, keys.api_certificate())?;
    let clients = WebPkiClientVerifier::builder_with_provider(trusted(keys)?, provider())
        .allow_unauthenticated()
        .build()
        .map_err(failed)?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(failed)?
        .with_client_cert_verifier(clients)
        .with_single_cert(chain, key)
        .map_err(failed)?;
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    config.session_storage = ServerSessionMemoryCache::new(SESSIONS_MAX);
    Ok(Arc::new(config))
}

/// The configurations for both sides of a connection between members.
pub fn peer_tls(keys: &NodeKeys) -> Result<PeerTls, TlsError> {
    let members =
        WebPkiClientVerifier::builder_with_provider(trusted(keys)?, provider()).build().map_err(failed)?;
    let (chain, key) = certificate_chain(keys, &keys.node.certificate)?;
    let server = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(failed)?
        .with_client_cert_verifier(members)
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(failed)?;
    let client = member_verifier::client_config(Trusted::Known(trusted(keys)?))
        .map_err(failed)?
        .with_client_auth_cert(chain, key)
        .map_err(failed)?;
    Ok(PeerTls { server: Arc::new(server), client: Arc::new(client) })
}

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn failed(error: impl std::fmt::Display) -> TlsError {
    TlsError(error.to_string())
}

/// The certificates of all authorities of the cluster.
fn trusted(keys: &NodeKeys) -> Result<Arc<RootCertStore>, TlsError> {
    let mut trusted = RootCertStore::empty();
    for pem in &keys.bundle {
        trusted.add(CertificateDer::from_pem_slice(pem.as_bytes()).map_err(failed)?).map_err(failed)?;
    }
    Ok(Arc::new(trusted))
}

/// A certificate with that of its authority, and the key.
fn certificate_chain(
    keys: &NodeKeys,
    certificate: &str,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    let key = PrivateKeyDer::from_pem_slice(keys.node.key.as_bytes()).map_err(failed)?;
    let chain = std::iter::once(certificate).chain(keys.issuer_of(certificate));
    let chain: Result<_, _> = chain.map(|pem| CertificateDer::from_pem_slice(pem.as_bytes())).collect();
    Ok((chain.map_err(failed)?, key))
}
