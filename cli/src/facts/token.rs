//! Formats the options of a join token as the flags of `token create` that set them, such as `--label role=web --ephemeral 30d`.

use appliance_planner::{text, token_options};
use appliance_protocol::credentials::TokenInfo;

/// The labels and the options with which a host is protected when it joins.
pub(crate) fn protection(token: &TokenInfo) -> String {
    let labels = (!token.labels.is_empty()).then(|| format!("--label {}", labels(token)));
    let options = Some(options(token)).filter(|options| !options.is_empty());

    Vec::from_iter(labels.into_iter().chain(options)).join(" ")
}

pub(crate) fn labels(token: &TokenInfo) -> String {
    Vec::from_iter(token.labels.iter().map(|(key, value)| format!("{key}={value}"))).join(",")
}

fn in_days(seconds: u64) -> String {
    if seconds.is_multiple_of(86_400) { format!("{}d", seconds / 86_400) } else { text::duration(seconds) }
}

/// The flags for the protection of the host, and `--ephemeral`. The labels and the limits of the token are left out.
pub(crate) fn options(token: &TokenInfo) -> String {
    let mut words = token_options::option_flags(&token.protect.clone().unwrap_or_default());
    if let Some(seconds) = token.ephemeral_seconds {
        words.extend(["--ephemeral".to_owned(), in_days(seconds)]);
    }

    words.join(" ")
}
