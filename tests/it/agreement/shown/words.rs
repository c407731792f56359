//! What the names of machines and services in a view mean on a site.

use std::net::IpAddr;

use appliance_tests::typical_hosts::Site;
use appliance_tests::typical_hosts::family::Family;
use appliance_tests::typical_hosts::layout::{Layout, Service};
use ipnet::IpNet;

use crate::agreement::commands::list_name;

/// Whether a text applies to a packet. The error has the words that the judge cannot read.
pub(super) type Reading = Result<bool, String>;

/// Whether one of the items applies. All of them must be readable.
pub(super) fn any<T>(items: impl IntoIterator<Item = T>, applies: impl Fn(T) -> Reading) -> Reading {
    items.into_iter().try_fold(false, |found, item| Ok(applies(item)? || found))
}

/// Reads an address, a network, a host, a label, a list or a site.
pub(super) fn has_address(site: &Site, word: &str, address: IpAddr) -> Reading {
    let word = match word {
        "anyone" | "any address" => return Ok(true),
        // The judge excuses the lost packets of blocked clients anyway.
        "nobody" | "blocked addresses" => return Ok(false),
        "any IPv4 address" => return Ok(address.is_ipv4()),
        "any IPv6 address" => return Ok(address.is_ipv6()),
        "the members" => "all",
        word => word,
    };
    if let Ok(network) = word.parse::<IpNet>() {
        return Ok(network.contains(&address));
    }
    if let Ok(named) = word.parse::<IpAddr>() {
        return Ok(named == address);
    }
    if let Some(name) = word.strip_prefix("list ") {
        let quarter = IpNet::new_assert(address, if address.is_ipv4() { 26 } else { 122 }).trunc();
        return Ok(name == list_name(quarter));
    }
    if let Some(name) = word.strip_prefix("site-of:") {
        let host = site.layout(name);
        return Ok(host.nat_address.unwrap_or(host.main_address()) == address);
    }

    let hosts = Vec::from_iter(site.layouts.iter().filter(|host| is_host(word, host.name)));
    if hosts.is_empty() {
        return Err(word.to_owned());
    }
    Ok(hosts.into_iter().any(|host| owns(host, address)))
}

/// Each host has its name as its role.
pub(super) fn is_host(word: &str, host: &str) -> bool {
    word == "all" || word.trim_start_matches("role=") == host
}

/// Reads a service such as `80/tcp`, `53`, `8000-8080/udp`, `ping` or `vrrp`.
pub(super) fn has_service(word: &str, service: Service) -> Reading {
    if word == "any" || word == service.to_string() {
        return Ok(true);
    }
    let is_name = word.starts_with(char::is_alphabetic) && word.chars().all(char::is_alphanumeric);
    if is_name || word.starts_with("icmp") || word.starts_with("proto/") {
        return Ok(false);
    }

    let (ports, protocol) = word.split_once('/').unwrap_or((word, ""));
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let number = |text: &str| text.parse::<u16>().map_err(|_| word.to_owned());
    let range = number(first)?..=number(last)?;

    Ok(match (service, protocol) {
        (Service::Tcp(port), "tcp" | "") | (Service::Udp(port), "udp" | "") => range.contains(&port),
        _ => false,
    })
}

fn owns(host: &Layout, address: IpAddr) -> bool {
    host.addresses().into_iter().any(|own| Family::ALL.iter().any(|family| family.address(own) == address))
}
