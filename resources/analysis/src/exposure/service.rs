//! `Service`, the API's description of a port or protocol that a host uses, and of the clients to which it is open.
//!
//! `inventory` finds the services, and `reach` fills in who reaches them. *Guests* are the containers and virtual machines of the host. A
//! *preview* shows the effect of a change that is not stored yet.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::Not;

use appliance_resources::packet::UDP;
use appliance_resources::packet::always_open::DHCP;
use appliance_resources::services::TFTP_PORT;
use serde::{Deserialize, Serialize};

/// A port on which something waits for connections, or a protocol without ports that is in use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Service {
    /// The protocol number.
    pub protocol: u8,
    /// The port of the host, or 0 for a protocol without ports.
    pub port: u16,
    /// The name of the process or tunnel, if it is known.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub process: String,
    /// The addresses to which its sockets are bound.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub addresses: BTreeSet<IpAddr>,
    /// For a protocol without ports: its multicast groups that the host has joined.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<IpAddr>,
    /// The port of the container or other host to which a DNAT rule forwards the connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub published_as: Option<u16>,
    /// The port of this host to which a DNAT rule redirects them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redirected_to: Option<u16>,
    /// The address or network at which it is published, if the host does not have that. Only rules for forwarding apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forwarded_at: Option<String>,
    /// Whether `forwarded_at` is probably the ClusterIP of a Kubernetes service, for which no advice is given.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_cluster_ip: bool,
    /// The destinations after DNAT.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub targets: BTreeSet<SocketAddr>,
    /// Whether any client can connect.
    pub is_open: bool,
    /// Whether the policy closes the port, but some packets reach it because they bypass the policy.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_open_by_gap: bool,
    /// The summary of `open_on`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audience: Option<Audience>,
    /// Where clients can connect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub open_on: Vec<OpenInterface>,
    /// In a preview: the interfaces at which the change closes the service for some or all clients.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub closes_on: BTreeSet<String>,
    /// For a tunnel, a DHCP or TFTP server, or a protocol without ports: whether the policy denies its outgoing packets. These need an
    /// outgoing rule, because connection tracking does not see them as replies.
    #[serde(skip_serializing_if = "Not::not")]
    pub cannot_send: bool,
}

/// To whom a service is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Audience {
    /// Only to the containers and virtual machines of the host.
    Guests,
    /// To clients at some of the other interfaces.
    Interfaces,
    /// To clients at each interface that does not lead to guests.
    #[serde(other)]
    Outside,
}

/// An interface and an IP version with which clients reach a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OpenInterface {
    /// The arriving interface.
    pub interface: String,
    /// 4 or 6.
    pub ip_version: u8,
    /// Whether the interface leads to guests.
    #[serde(skip_serializing_if = "Not::not")]
    pub guests: bool,
    /// Whether only some of its clients can connect, or only to some addresses of the service.
    #[serde(skip_serializing_if = "Not::not")]
    pub partly: bool,
    /// Set only with `partly`: whether an arbitrary client in the internet can connect, so that the rules only keep some clients out.
    #[serde(skip_serializing_if = "Not::not")]
    pub admits_strangers: bool,
    /// Whether only broadcasts arrive, and no packet to an address of the host.
    #[serde(skip_serializing_if = "Not::not")]
    pub only_broadcasts: bool,
    /// For a DHCP server: whether the requests of clients that have no address yet are denied.
    #[serde(skip_serializing_if = "Not::not")]
    pub closed_for_new_clients: bool,
}

impl Service {
    /// Whether the program is a VPN server. An established tunnel outlasts a trial, so its closed port would be noticed too late.
    pub fn is_vpn_server(&self) -> bool {
        ["wireguard", "wireguard-go", "openvpn"].contains(&self.process.as_str())
    }

    /// Whether a socket of the host has the port of TFTP.
    pub fn is_tftp_server(&self) -> bool {
        (self.protocol, self.port) == (UDP, TFTP_PORT) && !self.addresses.is_empty()
    }

    /// The port of the clients, if this is the port of a DHCP or DHCPv6 server.
    pub fn dhcp_client_port(&self) -> Option<u16> {
        let request = DHCP.into_iter().find(|dhcp| !dhcp.is_ingress && dhcp.destination == self.port)?;
        if self.protocol == UDP { request.source } else { None }
    }
}
