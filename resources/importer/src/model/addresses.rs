//! Parses addresses in the notations of other firewalls, such as `10.0.0.0/255.0.0.0`, and provides the loopback and multicast ranges.

use appliance_resources::address::{Family, Range, Ranges};
use ipnet::IpNet;

/// Parses an address, a range `FIRST-LAST`, or a network with a prefix length or a mask. Returns `None` if the text is invalid, or is of
/// the other IP version.
pub(crate) fn parse(family: Family, text: &str) -> Option<Range> {
    if let Some((address, length)) = text.split_once('/') {
        let address = if address == "0" { family.unspecified() } else { address.parse().ok()? };
        let net = match length.parse() {
            Ok(length) => IpNet::new(address, length),
            Err(_) => IpNet::with_netmask(address, length.parse().ok()?),
        };
        return family.range(&net.ok()?);
    }

    let (first, last) = text.split_once('-').unwrap_or((text, text));
    family.number(first.parse().ok()?).zip(family.number(last.parse().ok()?))
}

pub(crate) fn loopback(family: Family) -> Ranges {
    Ranges::new(parse(family, family.select("127.0.0.0/8", "::1")))
}

pub(crate) fn multicast(family: Family) -> Ranges {
    Ranges::new(parse(family, family.select("224.0.0.0/4", "ff00::/8")))
}
