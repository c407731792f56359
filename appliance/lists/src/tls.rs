//! The TLS settings for downloading address lists. The certificate of a server is checked against the certificate authorities of the
//! operating system, at the time of the cluster, because the clock of the host may not be set.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use appliance_client::{tls_error, wording};
use appliance_resources::expiry::{EARLIEST, Time};
use rustls::crypto::ring::default_provider;
use rustls::time_provider::TimeProvider;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, UnixTime};

/// The files in which Debian, Red Hat, SUSE and Alpine keep the trusted certificate authorities.
const BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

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

/// Reads the trusted authorities from the file in `SSL_CERT_FILE`, or else from the first of `BUNDLES` that exists.
fn authorities() -> Result<RootCertStore, String> {
    let chosen = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let path = chosen.or_else(|| BUNDLES.iter().map(PathBuf::from).find(|path| path.exists()));
    let path =
        path.ok_or("the host has no certificate authorities; install ca-certificates, or set SSL_CERT_FILE")?;
    let pem = std::fs::read(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let mut authorities = RootCertStore::empty();
    authorities.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).map_while(Result::ok));
    if authorities.is_empty() {
        return Err(format!("{} has no certificate in the format PEM", path.display()));
    }
    Ok(authorities)
}

#[derive(Debug)]
struct FixedTime(Time);

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(self.0.0)))
    }
}
