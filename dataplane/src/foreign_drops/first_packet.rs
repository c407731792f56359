//! The result of tracing the first packet of a connection through this host: whether it passed, or which rule of another program dropped
//! it. `tracer` builds it from the kernel's trace events.

use appliance_resources::host::other_firewalls::ForeignDrop;
use appliance_resources::packet::live_trace::Flow;
use appliance_resources::packet::stage::HookPoint;

/// A traced packet that opens a connection, or that repeats the attempt. Packets that our own table drops are not reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstPacket {
    /// The header as the client has sent it.
    pub flow: Flow,
    /// The header after DNAT, if this host has changed the destination.
    pub translated: Option<Flow>,
    /// The interface at which it has arrived. `None` for a packet of this host.
    pub arriving: Option<String>,
    /// The interface to which it was routed.
    pub leaving: Option<String>,
    /// The last hook that it has reached.
    pub hook: HookPoint,
    /// How it has ended.
    pub fate: Fate,
}

/// The end of a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It has passed all tables.
    Passed,
    /// Another program has dropped or rejected it.
    Dropped {
        /// The rule, or the policy of a chain, that has dropped the packet.
        by: ForeignDrop,
        /// Whether the rule, or a jump that has led to it, picks out clients by a single address, a set of addresses or a rate.
        is_ban: bool,
    },
}
