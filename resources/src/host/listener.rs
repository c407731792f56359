//! The receivers of packets on a host: listening sockets, and tunnels in the kernel, which receive packets without a socket.
//!
//! Listeners change too often to be stored in the cluster, so a host reads them when it is asked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

/// The multicast groups that a host has joined, by interface. The kernel does not tell for which socket.
pub type Groups = BTreeMap<String, BTreeSet<IpAddr>>;

/// A receiver of packets of one IP version. A socket for both versions is two listeners.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Listener {
    /// The port, or 0 for a protocol without ports.
    pub port: u16,
    /// The protocol number.
    pub protocol: u8,
    /// The bound address. An unspecified one stands for all addresses of its IP version.
    pub address: IpAddr,
    /// The only interface from which it accepts packets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// The other end of a tunnel that has only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<IpAddr>,
    /// The name of the process or of the tunnel, if it is known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Whether it is a tunnel, which also sends packets that are no replies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_tunnel: bool,
}

impl Listener {
    /// A socket of an unknown process, for all interfaces.
    pub fn new(protocol: u8, address: IpAddr, port: u16) -> Listener {
        Listener {
            port,
            protocol,
            address,
            interface: None,
            peer: None,
            name: String::new(),
            is_tunnel: false,
        }
    }
}

/// The number of the protocol to which IANA has assigned this multicast group: OSPF (89), EIGRP (88), PIM (103) or VRRP (112). `None` for
/// other groups.
pub fn protocol_of_group(group: IpAddr) -> Option<u8> {
    let number = match group {
        IpAddr::V4(group) => u128::from(group.to_bits().checked_sub(Ipv4Addr::new(224, 0, 0, 0).to_bits())?),
        IpAddr::V6(group) => group.to_bits().checked_sub(0xff02 << 112)?,
    };

    // The number is the offset from 224.0.0.0 or ff02::, which is the same in both IP versions.
    match number {
        5 | 6 => Some(89),
        10 => Some(88),
        13 => Some(103),
        18 => Some(112),
        _ => None,
    }
}
