//! Describes how a rule remembers packets in a dynamic set: which fields of a packet form the key, and what the rule does with it.

use appliance_resources::address::Family;

/// The size of each such set. A rule that finds no room for a member does not match.
pub(crate) const PACKET_KEYS_MAX: usize = 8_192;

/// The fields of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PacketKey {
    /// The source address.
    Client,
    /// The destination address, the protocol and the destination port.
    Server,
    /// The fields of both, which identify a connection apart from its source port.
    ClientAndServer,
    /// The source address and both ports, then the destination address and port before NAT. Needs a match on the protocol.
    Translation,
}

/// What a rule does with the member for its packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyUse {
    /// Matches if the set has it.
    Find,
    /// Adds it, or keeps it, for this number of seconds.
    Renew(u32),
    /// Removes it.
    Delete,
    /// Matches if it has more than this number of packets in a second.
    OverRate(u32),
}

impl PacketKey {
    /// All keys.
    pub const ALL: [PacketKey; 4] =
        [PacketKey::Client, PacketKey::Server, PacketKey::ClientAndServer, PacketKey::Translation];

    /// The types of the fields, as nft names them.
    pub(super) fn types(self, family: Family) -> &'static [&'static str] {
        const V4: &str = "ipv4_addr";
        const V6: &str = "ipv6_addr";
        const PROTOCOL: &str = "inet_proto";
        const PORT: &str = "inet_service";

        match (self, family) {
            (PacketKey::Client, Family::V4) => &[V4],
            (PacketKey::Client, Family::V6) => &[V6],
            (PacketKey::Server, Family::V4) => &[V4, PROTOCOL, PORT],
            (PacketKey::Server, Family::V6) => &[V6, PROTOCOL, PORT],
            (PacketKey::ClientAndServer, Family::V4) => &[V4, V4, PROTOCOL, PORT],
            (PacketKey::ClientAndServer, Family::V6) => &[V6, V6, PROTOCOL, PORT],
            (PacketKey::Translation, Family::V4) => &[V4, PORT, PORT, V4, PORT],
            (PacketKey::Translation, Family::V6) => &[V6, PORT, PORT, V6, PORT],
        }
    }

    /// The expression in nft's syntax.
    pub(super) fn text(self, family: Family, set: &str, usage: KeyUse) -> String {
        let ip = if family == Family::V4 { "ip" } else { "ip6" };
        let key = match self {
            PacketKey::Client => format!("{ip} saddr"),
            PacketKey::Server => format!("{ip} daddr . meta l4proto . th dport"),
            PacketKey::ClientAndServer => format!("{ip} saddr . {ip} daddr . meta l4proto . th dport"),
            PacketKey::Translation => {
                format!("{ip} saddr . th sport . th dport . ct original {ip} daddr . ct original proto-dst")
            }
        };

        match usage {
            KeyUse::Find => format!("{key} @{set}"),
            KeyUse::Renew(seconds) => format!("update @{set} {{ {key} timeout {seconds}s }}"),
            KeyUse::Delete => format!("delete @{set} {{ {key} }}"),
            KeyUse::OverRate(rate) => {
                format!(
                    "update @{set} {{ {key} timeout 1s limit rate over {rate}/second burst {rate} packets }}"
                )
            }
        }
    }
}
