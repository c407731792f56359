//! Explains why an interface in a rule matches no packet on a host. For example, `--on eth0` matches nothing if eth0 is a port of `br0`,
//! because the rules see its packets arrive at the bridge.

use super::host::HostNetwork;
use crate::rule::interface::matches;

/// Why no packet has an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoPackets<'a> {
    /// The host has no interface with this name.
    Absent,
    /// The interface was renamed, and has this name.
    Renamed(&'a str),
    /// The interface is a port of this bridge or bond, at which its packets arrive.
    PortOf(&'a str),
}

impl HostNetwork {
    /// Why no packet matches a name or a pattern such as `wg*`. `None` if packets can match, or if the description is too incomplete to
    /// tell.
    pub fn why_no_packets(&self, pattern: &str) -> Option<NoPackets<'_>> {
        let mut reason = None;
        for name in self.interfaces.keys().filter(|name| matches(pattern, name)) {
            let parent = self.parent(name)?;
            // A bond can be a port of a bridge.
            reason = Some(NoPackets::PortOf(self.parent(parent).unwrap_or(parent)));
        }
        if reason.is_some() || self.omits_interfaces {
            return reason;
        }
        Some(self.renamed_to(pattern).map_or(NoPackets::Absent, NoPackets::Renamed))
    }

    /// The bridge or bond of a port. The port of a VRF routes packets itself.
    fn parent(&self, port: &str) -> Option<&str> {
        let parent = self.interfaces.get(port)?.port_of.as_deref()?;
        let is_vrf = self.interfaces.get(parent).is_some_and(|interface| interface.kind == "vrf");
        if is_vrf { None } else { Some(parent) }
    }
}
