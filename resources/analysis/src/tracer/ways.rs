//! The packets that the hosts on the way of a connection see, so that a caller can evaluate them under another policy.

use appliance_resources::packet::Packet;

use super::PreparedPolicy;
use super::question::Question;
use super::route::Hop;
use crate::evaluator::Steps;

/// The first packet of a connection at one host.
#[derive(Clone, Debug, PartialEq)]
pub struct PacketAt {
    /// The name of the node.
    pub host: String,
    /// The packet with its path and its translation.
    pub packet: Packet,
}

impl PreparedPolicy {
    /// Each way that the connection can take. A way also includes the hosts after one that denies the packet. The result is empty if the
    /// question has an error.
    pub fn ways(&self, question: &Question) -> Vec<Vec<PacketAt>> {
        let routes = self.routes(question, Steps::Omitted).unwrap_or_default();
        let at_host =
            |hop: Hop<'_>| PacketAt { host: hop.node.to_owned(), packet: hop.evaluation.request.packet };

        routes.into_iter().map(|route| route.hops.into_iter().map(at_host).collect()).collect()
    }
}
