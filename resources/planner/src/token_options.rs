//! Formats the protection in a join token as flags, such as `--allow 443/tcp --ssh-from 10.0.0.0/8`. `token create` and `protect` share
//! these flags.

use appliance_resources::command::ProtectSpec;

/// `--label` with its value, or nothing.
pub fn label_flag(protect: &ProtectSpec) -> Vec<String> {
    let labels = protect.labels.iter().map(|(key, value)| format!("{key}={value}"));

    flags([("--label", labels.collect())])
}

/// The other flags with their values.
pub fn option_flags(protect: &ProtectSpec) -> Vec<String> {
    let protect = protect.clone();

    flags([
        ("--allow", protect.allow),
        ("--ssh-from", protect.ssh_from.unwrap_or_default()),
        ("--ssh-on", protect.ssh_on.unwrap_or_default()),
        ("--ssh-port", protect.ssh_ports.iter().map(u16::to_string).collect()),
        ("--outgoing", Vec::from_iter(protect.outgoing)),
        ("--forward", Vec::from_iter(protect.forward)),
        ("--guests", protect.guests.unwrap_or_default()),
    ])
}

fn flags<const N: usize>(all: [(&str, Vec<String>); N]) -> Vec<String> {
    let given = all.into_iter().filter(|(_, values)| !values.is_empty());

    given.flat_map(|(flag, values)| [flag.to_owned(), values.join(",")]).collect()
}
