//! What `ca status` says about the certificate authority and its rotation.

use appliance_protocol::ca::{CaCertificate, CaStatus};
use appliance_resources::Message;

/// Length of a fingerprint in the table. `-o json` has the whole one.
const FINGERPRINT_CHARS: usize = 16;

/// The cells for one certificate: its shortened fingerprint, its state and its expiry time.
pub(crate) fn row(CaCertificate { sha256, not_after, state }: &CaCertificate) -> [String; 3] {
    let fingerprint = sha256.iter().flat_map(|hash| hash.chars()).take(FINGERPRINT_CHARS).collect();
    [fingerprint, state.clone(), not_after.clone().unwrap_or_default()]
}

/// Whether the old authority is still trusted, so that the operator must finish the rotation. The phase does not tell, because the node
/// already reports "stable".
pub(crate) fn is_unfinished(status: &CaStatus) -> bool {
    status.certificates.iter().any(|certificate| certificate.state == "previous")
}

pub(crate) fn next_step(CaStatus { phase, waiting_for, message, message_parts, .. }: &CaStatus) -> Message {
    match phase.as_str() {
        _ if !waiting_for.is_empty() => format!("Waiting for: {}", waiting_for.join(", ")).into(),
        _ if !message.is_empty() => Message::received(message_parts, message),
        "stable" => "There is no rotation in progress.".into(),
        _ => "The rotation continues automatically.".into(),
    }
}
