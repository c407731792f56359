//! The request that a member sends to the hosts for a diagnosis, and their response: listeners, the bans of other programs, and recent drops.
//! These facts change too often for the store.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::host::drop_problem::DropProblem;
use appliance_resources::host::listener::Listener;
use appliance_resources::host::state::Gap;
use appliance_resources::network::ForeignBan;
use serde::{Deserialize, Serialize};

use super::sockets::server_of;
use crate::tracer::PacketAt;
use crate::traffic::Flow;

/// Upper limits for one inquiry. A host reads the other tables once for each client.
const CLIENTS_MAX: usize = 4;
const PORTS_MAX: usize = 64;

/// Upper limits for the answer of one host.
const LISTENERS_MAX: usize = 256;
const OF_CLIENT_MAX: usize = 16;

/// The facts by the name of their host. A host that has not answered is missing.
pub type Facts = BTreeMap<String, HostFacts>;

/// The question to some hosts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Inquiry {
    /// The hosts that answer.
    pub hosts: BTreeSet<String>,
    /// The ports whose listeners are wanted.
    pub ports: BTreeSet<u16>,
    /// The clients whose bans are wanted.
    pub clients: BTreeSet<IpAddr>,
    /// Whether the recent drops of those clients are wanted too. A viewer may not see traffic.
    pub wants_drops: bool,
}

/// The answer of one host.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HostFacts {
    /// What listens on the ports, also at loopback addresses. `None` if that is not known.
    pub listeners: Option<Vec<Listener>>,
    /// The bans of other programs. A client is missing if its bans are not known.
    pub bans: BTreeMap<IpAddr, Vec<ForeignBan>>,
    /// The clients to which a route rejects the replies, as a ban with the action `route` of fail2ban does.
    pub rejected_routes: BTreeSet<IpAddr>,
    /// The flows of the clients that a rate limit or another program has dropped, and that have not passed since.
    pub drops: Vec<Flow>,
    /// The rules whose connections another program drops, from the last report of the host.
    #[serde(skip)]
    pub drop_problems: Vec<DropProblem>,
    /// The rules for which its kernel lacks a module, from the same report.
    #[serde(skip)]
    pub missing_modules: Vec<Gap>,
}

impl Inquiry {
    /// The inquiry for a diagnosis of these ways. A way has the first packet of a connection at each host that it passes.
    pub fn of_ways<'a>(ways: impl IntoIterator<Item = &'a Vec<PacketAt>>) -> Inquiry {
        let mut inquiry = Inquiry::default();
        for at in ways.into_iter().flatten() {
            let server = server_of(&at.packet);
            let client = (!at.packet.path.begins_here()).then_some(at.packet.source.ip());

            if server.is_some() || client.is_some() {
                inquiry.hosts.insert(at.host.clone());
            }
            inquiry.ports.extend(server.map(|server| server.port()));
            inquiry.clients.extend(client);
        }
        inquiry.bounded()
    }

    /// Shortens the inquiry to the limits. The host does that again.
    #[must_use]
    pub fn bounded(self) -> Inquiry {
        Inquiry {
            ports: self.ports.into_iter().take(PORTS_MAX).collect(),
            clients: self.clients.into_iter().take(CLIENTS_MAX).collect(),
            ..self
        }
    }
}

impl HostFacts {
    /// Shortens the facts to the limits. The member that asks does that again, because a restricted host can send anything.
    #[must_use]
    pub fn bounded(mut self) -> HostFacts {
        self.listeners.take_if(|listeners| listeners.len() > LISTENERS_MAX);
        self.bans.values_mut().for_each(|bans| bans.truncate(OF_CLIENT_MAX));
        self.drops.truncate(CLIENTS_MAX * OF_CLIENT_MAX);
        self
    }
}
