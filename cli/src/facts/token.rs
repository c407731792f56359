//! The options of a join token, as the flags of `token create`.

use appliance_planner::text;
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

/// The flags besides the labels and the limits of the token.
pub(crate) fn options(token: &TokenInfo) -> String {
    let protect = token.protect.clone().unwrap_or_default();
    let flags = [
        ("--allow", protect.allow),
        ("--ssh-from", protect.ssh_from.unwrap_or_default()),
        ("--ssh-on", protect.ssh_on.unwrap_or_default()),
        ("--ssh-port", protect.ssh_ports.iter().map(u16::to_string).collect()),
        ("--outgoing", Vec::from_iter(protect.outgoing)),
        ("--forward", Vec::from_iter(protect.forward)),
        ("--guests", protect.guests.unwrap_or_default()),
        ("--ephemeral", Vec::from_iter(token.ephemeral_seconds.map(in_days))),
    ];

    let given = flags.iter().filter(|(_, values)| !values.is_empty());
    Vec::from_iter(given.map(|(flag, values)| format!("{flag} {}", values.join(",")))).join(" ")
}
