//! Asks the hosts for what the store does not know about a change: their listeners, and the traffic that it would stop.

use std::collections::{BTreeMap, BTreeSet};

use appliance_agent::connections::messages::{Found, Purpose};
use appliance_agent::services::{ServicesQuestion, ServicesReply};
use appliance_agent::traffic::PendingChange;
use appliance_protocol::queries::traffic::TrafficStatus;
use appliance_registry::error::ApiError;
use appliance_registry::expanded_change::ExpandedChange;

use crate::api::Api;
use crate::call::Call;
use crate::queries::{connections, traffic};
use crate::{enforcement, host_services};

const DOWN: &str = "was not asked, because it is down";

/// Which members are asked.
pub(crate) struct AskedHosts {
    /// These are asked for their traffic.
    pub(crate) for_traffic: BTreeSet<String>,
    /// These are asked for their inventory.
    pub(crate) for_plan: BTreeSet<String>,
}

/// What the hosts have answered.
#[derive(Default)]
pub(crate) struct Answers {
    pub(crate) connections: BTreeMap<String, Found>,
    pub(crate) flows: TrafficStatus,
    pub(crate) services: BTreeMap<String, ServicesReply>,
}

impl AskedHosts {
    pub(crate) async fn ask(
        self,
        api: &Api,
        call: &Call<'_>,
        change: &ExpandedChange,
        revision: u64,
    ) -> Result<Answers, ApiError> {
        // Skip the hosts that are known to be down, because a person waits for the plan.
        let down = enforcement::silent_hosts(api.cluster())?;
        let hosts = &self.for_traffic - &down;

        // Large objects take much memory as JSON, so the second copy is made only after the first one has been used.
        let preview = Purpose::Preview { objects: change.objects(), delete: change.deletions() };
        let pending = || PendingChange::Objects { objects: change.objects(), delete: change.deletions() };
        let nodes = &self.for_plan - &down;
        let (connections, flows, services) = tokio::join!(
            connections::ask(api, call, hosts.clone(), revision, preview),
            async { traffic::stopped(api, hosts.clone(), pending(), revision).await },
            host_services::ask(
                api,
                ServicesQuestion { nodes, inventory: true, revision, ..Default::default() }
            ),
        );

        let mut answers = Answers { connections: connections?, flows: flows?, services };
        for host in self.for_traffic.intersection(&down) {
            answers.connections.insert(host.clone(), connections::unanswered(DOWN.to_owned()));
            answers.flows.unknown.insert(host.clone(), DOWN.to_owned());
        }
        Ok(answers)
    }
}

impl Answers {
    /// Whether a host may have stopped traffic that the answers do not list.
    pub(super) fn lack_traffic_of(&self, host: &str) -> bool {
        let is_complete =
            |found: &Found| found.problem.is_none() && (found.has_all_flows || found.count == 0);

        !self.connections.get(host).is_some_and(is_complete)
            || self.flows.unknown.contains_key(host)
            || self.flows.incomplete.contains(host)
    }
}
