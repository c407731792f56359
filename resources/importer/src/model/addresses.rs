//! Addresses as other firewalls write them, and the networks that they treat in a special way.

use appliance_resources::address::{Family, Range, Ranges};
use ipnet::IpNet;

/// Reads an address, `FIRST-LAST`, or a network with a prefix length or a mask. `None` also for one of the other family.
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
