//! Parses address ranges of both families, and keeps their host bits.
//!
//! As in Calico, rules accept only `address/length`, while network sets and endpoints also accept a plain address.

use std::net::IpAddr;

use ipnet::IpNet;

/// Parses `address/length`.
pub fn parse_cidr(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    // ipnet reads `010.0.0.1` as 10.0.0.1. The standard library refuses such an ambiguous address, but accepts `+8` as a
    // number.
    let length = length.parse().ok().filter(|_| !length.starts_with('+'))?;
    IpNet::new(address.parse().ok()?, length).ok()
}

/// Parses `address/length`, or a plain address, which is a range of one address.
pub fn parse_net(text: &str) -> Option<IpNet> {
    text.parse::<IpAddr>().map(IpNet::from).ok().or_else(|| parse_cidr(text))
}

/// Writes a range as an operator types it: a single address has no prefix length.
pub fn net_text(net: &IpNet) -> String {
    if net.prefix_len() == net.max_prefix_len() { net.addr().to_string() } else { net.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_ranges_are_refused() {
        for text in [
            "foo",
            "10.0.0.1",
            "fd00::1",
            "10.0.0.0/33",
            "fd00::/129",
            "",
            "10.0.0.0/",
            "10.0.0.256/8",
            "010.0.0.1/8",
            "10.0.0.0/+8",
        ] {
            assert_eq!(parse_cidr(text), None, "{text}");
        }
    }

    #[test]
    fn plain_addresses_are_ranges_of_one_address() {
        for (text, range) in
            [("10.0.0.1", "10.0.0.1/32"), ("fd00::1", "fd00::1/128"), ("10.0.0.1/8", "10.0.0.1/8")]
        {
            assert_eq!(parse_net(text).unwrap().to_string(), range);
        }
    }
}
