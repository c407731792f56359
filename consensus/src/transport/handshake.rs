//! The time limit and the errors of the handshake between two nodes, for both sides. A handshake consists of TLS and the exchange of
//! hellos, the first frames. This file classifies its failures, and words them for the operator.

use std::{io, time::Duration};

use rustls::{AlertDescription, CertificateError, Error};

use super::{connection::ConnectionError, wire::rejection::Rejection};

/// Time limit from the first packet to the answer to the hello.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The name of this protocol in a TLS handshake at the API port.
pub const ALPN: &[u8] = b"appliance-peer";

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("{0}")]
    Tcp(io::Error),
    #[error("{}", describe(.0))]
    Tls(io::Error),
    #[error("no answer within {HANDSHAKE_TIMEOUT:?}")]
    Timeout,
    /// With TLS 1.3, a client learns only here that its certificate was rejected.
    #[error("{}", describe_connection(.0))]
    Connection(#[from] ConnectionError),
    #[error("the other side is not a member: it sent no hello")]
    NotPeer,
    /// This member does not accept the other side.
    #[error("rejected: {0}")]
    Rejected(Rejection),
    #[error("rejected by the other side: {0}")]
    RejectedByPeer(Rejection),
}

/// By whose clock a certificate has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    Here,
    There,
}

impl HandshakeError {
    /// Whether this failure is normal, and needs no warning. A node tries several others to find a member of the raft group, and a
    /// restarted one waits for the end of its old connections.
    pub(crate) fn is_expected(&self) -> bool {
        matches!(self.rejection(), Some(Rejection::NotInGroup | Rejection::Replica | Rejection::Busy))
    }

    /// Whether the other side has answered, but one side refuses the other for a reason that only an operator can remove.
    ///
    /// A copy of a member does not count, because its attempts keep the alarm about it raised.
    pub(crate) fn is_lasting(&self) -> bool {
        match self {
            HandshakeError::Tls(error) | HandshakeError::Connection(ConnectionError::Io(error)) => {
                tls_error(error).is_some()
            }
            _ => matches!(
                self.rejection(),
                Some(
                    Rejection::Protocol { .. }
                        | Rejection::WrongCluster { .. }
                        | Rejection::WrongMember { .. }
                        | Rejection::WrongCertificate { .. }
                        | Rejection::Removed
                )
            ),
        }
    }

    pub(crate) fn rejection(&self) -> Option<&Rejection> {
        match self {
            HandshakeError::Rejected(rejection) | HandshakeError::RejectedByPeer(rejection) => {
                Some(rejection)
            }
            _ => None,
        }
    }

    pub(crate) fn expiry(&self) -> Option<Expiry> {
        let HandshakeError::Tls(error) = self else { return None };
        expiry(tls_error(error)?)
    }
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

fn expiry(error: &Error) -> Option<Expiry> {
    match error {
        Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            Some(Expiry::Here)
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => Some(Expiry::There),
        _ => None,
    }
}

fn describe_connection(error: &ConnectionError) -> String {
    match error {
        ConnectionError::Io(error) if tls_error(error).is_some() => describe(error),
        other => other.to_string(),
    }
}

/// Adds the meaning of the error in a cluster to the text of rustls.
fn describe(error: &io::Error) -> String {
    let meaning = match (tls_error(error), tls_error(error).and_then(expiry)) {
        (_, Some(Expiry::Here)) => {
            "; by the clock of this host, the certificate of the other side has expired"
        }
        (_, Some(Expiry::There)) => {
            "; by the clock of the other side, the certificate of this host is not valid"
        }
        // Another authority with the same name, such as the one before a rotation, shows as a bad signature.
        (
            Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)),
            _,
        ) => {
            "; the other side shows no certificate of this cluster, or a proxy or load balancer on the way ends TLS"
        }

        (Some(Error::AlertReceived(AlertDescription::UnknownCA)), _) => {
            "; for the other side, this member belongs to another cluster"
        }
        _ => "",
    };
    format!("TLS failed: {error}{meaning}")
}
