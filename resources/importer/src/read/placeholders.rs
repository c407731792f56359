//! Finds the placeholders in a file of iptables, such as `-s YOUR_IP` in a copied example. iptables would refuse such a file, so the import
//! reports a syntax error, and does not offer to skip the rule as unknown.

use std::net::IpAddr;

const ADDRESS_FLAGS: [&str; 6] = ["-s", "--source", "--src", "-d", "--destination", "--dst"];
const OTHER_FLAGS: [&str; 9] = [
    "-i",
    "--in-interface",
    "-o",
    "--out-interface",
    "-p",
    "--protocol",
    "--to-destination",
    "--to-source",
    "--to",
];

/// The letters of `$NAME`, `<name>`, `{{ name }}` and `%NAME%`.
const TEMPLATE_LETTERS: [char; 6] = ['$', '<', '>', '{', '}', '%'];

/// Fails if the value of a flag is a placeholder. The caller checks the ports, because it knows the names of services.
pub(super) fn check(flag: &str, value: &str) -> Result<(), String> {
    let wanted = if ADDRESS_FLAGS.contains(&flag) && !value.split(',').all(is_address_or_host) {
        "an address"
    } else if OTHER_FLAGS.contains(&flag) && value.contains(TEMPLATE_LETTERS) {
        "the real value"
    } else {
        return Ok(());
    };
    Err(error(flag, value, wanted))
}

pub(super) fn error(flag: &str, value: &str, wanted: &str) -> String {
    format!(
        "syntax error: {value:?} is no valid value for {flag}. If it is a placeholder, replace it with {wanted}"
    )
}

/// Whether the text is an address or a DNS name, which iptables takes too. A name in capitals, or one such as `x.x.x.x`, is a placeholder.
fn is_address_or_host(text: &str) -> bool {
    let name = text.split('/').next().unwrap_or_default();
    if name == "0" || name.parse::<IpAddr>().is_ok() {
        return true;
    }

    let is_of_host =
        |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "-.".contains(letter);
    let last_label = name.rsplit('.').next().unwrap_or_default();
    name.chars().all(is_of_host)
        && last_label.contains(|letter: char| letter.is_ascii_lowercase() && letter != 'x')
}
