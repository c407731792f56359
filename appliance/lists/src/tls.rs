//! The TLS settings for downloading address lists. The certificate of a server is checked against the certificate authorities of the
//! operating system, at the time of the cluster, because the clock of the host may not be set.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use appliance_client::{tls_error, wording};
use appliance_resources::expiry::{EARLIEST, Time};
use rustls::crypto::ring::default_provider;
use rustls::time_provider::TimeProvider;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use rustls_pki_types::UnixTime;

/// The settings for a download. Certificates must be valid at `now`, which a host without a clock takes from the latest write to the store.
pub(crate) fn config(now: Time) -> Result<Arc<ClientConfig>, String> {
    if now < EARLIEST.into() {
        return Err("the clock is not set, so no certificate can be checked".to_owned());
    }
    let builder = ClientConfig::builder_with_details(Arc::new(default_provider()), Arc::new(FixedTime(now)));
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(Arc::new(builder.with_root_certificates(authorities()?).with_no_client_auth()))
}

/// Why a handshake has failed, and what to change.
pub(crate) fn explain(error: &io::Error) -> String {
    let why = wording::handshake(error);
    match tls_error(error) {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            format!(
                "{why}. To trust it, add its authority to those of each member's system, or to the file in the node's SSL_CERT_FILE"
            )
        }
        _ => why,
    }
}

/// Reads the trusted authorities from `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else from the operating system.
fn authorities() -> Result<RootCertStore, String> {
    let found = rustls_native_certs::load_native_certs();
    let mut authorities = RootCertStore::empty();
    authorities.add_parsable_certificates(found.certs);
    match found.errors.first() {
        _ if !authorities.is_empty() => Ok(authorities),
        Some(error) => Err(format!("cannot read the certificate authorities: {error}")),
        None => Err("the host has no certificate authorities; install ca-certificates, or set SSL_CERT_FILE to a PEM file".into()),
    }
}

#[derive(Debug)]
struct FixedTime(Time);

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(self.0.0)))
    }
}
