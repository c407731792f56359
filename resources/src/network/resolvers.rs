//! Finds the DNS servers that a host uses, in the text of `resolv.conf` or of the configuration of dnsmasq or Unbound.

use std::net::IpAddr;

/// Upper limit for the DNS servers of a host.
pub const RESOLVERS_MAX: usize = 16;

/// The servers in one of these files, in their order. Other lines are ignored.
pub fn parse(text: &str) -> Vec<IpAddr> {
    text.trim_start_matches('\u{feff}').split(['\n', '\r']).filter_map(server).collect()
}

/// The address in a line such as `nameserver 10.0.0.1`, `server=/example.org/10.0.0.1#53` or `forward-addr: 10.0.0.1@853`.
fn server(line: &str) -> Option<IpAddr> {
    let (keyword, rest) = line.trim().split_once([' ', '\t', '=', ':'])?;
    if !["nameserver", "server", "forward-addr"].contains(&keyword) {
        return None;
    }
    // A comment, a port, a zone or an interface can follow, and dnsmasq has domains before the address.
    let value =
        rest.trim_start_matches([' ', '\t', '=', '"']).split([' ', '\t', '"', '#', ';', '%', '@']).next()?;
    let address: IpAddr = value.rsplit('/').next()?.parse().ok()?;
    Some(address.to_canonical())
}
