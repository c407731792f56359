//! Turns TLS and HTTP errors into messages for an operator. The caller names the server, and each text then refers to that server as "it":
//! "it does not respond with TLS; check the port".

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

use crate::tls_error;

/// Why a TLS handshake has failed.
pub fn handshake(error: &io::Error) -> String {
    match (tls_error(error), error.kind()) {
        (Some(error), _) => tls(error),
        (None, io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
            "it closes the connection during the TLS handshake; check the port, and that a load balancer or proxy on the way knows \
             this server name (SNI)"
                .to_owned()
        }
        (None, _) => error.to_string(),
    }
}

/// What is wrong with a server, and what to change.
pub fn tls(error: &Error) -> String {
    let text = match error {
        Error::InvalidCertificate(problem) => return certificate(problem),
        Error::InvalidMessage(_) | Error::InappropriateMessage { .. } | Error::PeerSentOversizedRecord => {
            "it does not respond with TLS; check the port"
        }
        Error::PeerIncompatible(_)
        | Error::AlertReceived(
            AlertDescription::ProtocolVersion
            | AlertDescription::HandshakeFailure
            | AlertDescription::InsufficientSecurity,
        ) => {
            "it refuses the TLS handshake; it must have a certificate for this name, and offer TLS 1.3, or TLS 1.2 with ECDHE and \
             AES-GCM or ChaCha20"
        }
        Error::AlertReceived(AlertDescription::UnrecognisedName) => {
            "it does not know this server name (SNI); use the name of its certificate"
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => "it demands a client certificate",
        Error::AlertReceived(_) => "it has ended the TLS connection with an error; its log has the reason",
        _ => {
            "it does not follow the TLS protocol; check whether a proxy or a firewall on the way changes the connection"
        }
    };
    text.to_owned()
}

/// Why the certificate of a server is not accepted.
pub fn certificate(problem: &CertificateError) -> String {
    use CertificateError as Problem;

    // rustls has no variants for some findings of its verifier, and does not export their type.
    let is =
        |finding: &str| matches!(problem, Problem::Other(other) if format!("{other:?}").contains(finding));
    let text = match problem {
        Problem::UnknownIssuer | Problem::BadSignature => {
            "its certificate is self-signed or from an unknown certificate authority, or it does not send the intermediate certificate"
        }
        Problem::Expired | Problem::ExpiredContext { .. } => {
            "its certificate has expired; renew it, or set the clock of this host if that is ahead"
        }
        Problem::NotValidYet | Problem::NotValidYetContext { .. } => {
            "its certificate is not valid yet; set the clock of this host if that is behind"
        }
        Problem::NotValidForName | Problem::NotValidForNameContext { .. } => {
            "its certificate is not valid for this name; the name must be in its subjectAltName, because the common name does not count"
        }
        Problem::InvalidPurpose | Problem::InvalidPurposeContext { .. } => {
            "its certificate is not meant for a server; it needs the extendedKeyUsage serverAuth"
        }
        Problem::Revoked => "its certificate is revoked",
        _ if is("CaUsedAsEndEntity") => {
            "it shows the certificate of an authority as its own, as `openssl req -x509` makes it; create that certificate again with \
             `-addext basicConstraints=CA:FALSE`"
        }
        _ => {
            "its certificate is malformed or outdated; it needs version 3 of X.509, SHA-256 or better, and for RSA at least 2048 bits"
        }
    };
    text.to_owned()
}

/// Why a request has no complete response.
pub fn http(error: &hyper::Error) -> String {
    match tls_error(error) {
        Some(error) => tls(error),
        None if error.is_parse() => "its response is not HTTP/1.1".to_owned(),
        None => "it has closed the connection before the end of its response".to_owned(),
    }
}
