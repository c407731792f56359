//! Prepares a live trace, which watches real packets in the kernel. It finds the hosts that can see the packets of a question, and the
//! addresses and ports that these packets have.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use appliance_resources::packet::CLIENT_PORT;

use super::verdict::NO_COMMON_VERSION;
use super::{Peer, PreparedPolicy, Question, QuestionError};

/// The hosts and the addresses for a live trace.
#[derive(Debug, Default)]
pub struct LiveTraceScope {
    /// The hosts of both ends, and the one that forwards the packets.
    pub nodes: BTreeSet<String>,
    /// Clients and servers. A client with port 0 can have any port.
    pub pairs: BTreeSet<(SocketAddr, SocketAddr)>,
}

impl PreparedPolicy {
    /// The hosts and addresses of a question: at least one of each.
    pub fn places(&self, question: &Question) -> Result<LiveTraceScope, QuestionError> {
        self.check_names(question, &[])?;
        let message = question.message;
        let client_port = if message.source_port == CLIENT_PORT { 0 } else { message.source_port };
        let clients = self.ends("from", &question.from, question)?;

        let translated = question.translated_to.map(|to| (Peer::Address(to.ip()), to.port()));
        let mut places =
            LiveTraceScope { nodes: question.via.iter().cloned().collect(), ..LiveTraceScope::default() };
        for (peer, port) in [(question.to.clone(), message.port)].into_iter().chain(translated) {
            let port = if message.port == 0 { 0 } else { port };
            for server in self.ends("to", &peer, question)? {
                for client in
                    clients.iter().filter(|client| client.address.is_ipv4() == server.address.is_ipv4())
                {
                    places
                        .pairs
                        .insert(((client.address, client_port).into(), (server.address, port).into()));
                    places
                        .nodes
                        .extend(client.site.into_iter().chain(server.site).map(|site| site.node.clone()));
                }
            }
        }

        if places.nodes.is_empty() {
            for pair in self.pairs(question)? {
                places.nodes.extend(self.routers(question, pair).into_iter().map(str::to_owned));
            }
        }

        places.nodes.retain(|node| self.topology.is_member(node));
        let (field, reason) = match (places.pairs.is_empty(), places.nodes.is_empty()) {
            (true, _) => ("to", NO_COMMON_VERSION),
            (_, true) => (
                "via",
                "name the host that sees the packets, because no member of the cluster is known to have one of the addresses",
            ),
            _ => return Ok(places),
        };
        Err(QuestionError::new(field, reason))
    }
}
