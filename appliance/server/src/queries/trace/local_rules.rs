//! Collects the local rules (those of `--local`) of the hosts on the way of a trace. They are not in the store, so each host is asked.

use std::collections::{BTreeMap, BTreeSet};

use appliance_agent::services::ServicesQuestion;
use appliance_analysis::evaluator::Changes;
use appliance_registry::error::ApiError;
use appliance_registry::local_rules;
use appliance_resources::host::state::GapKind;

use super::host_states::HostStates;
use crate::api::Api;
use crate::host_services;

#[derive(Default)]
pub(super) struct LocalRules {
    pub(super) by_host: BTreeMap<String, Changes>,
    pub(super) notes: Vec<String>,
}

impl LocalRules {
    /// Returns the local rules of this host, and of the other hosts whose `states` report some.
    pub(super) async fn find(api: &Api, states: &HostStates) -> Result<LocalRules, ApiError> {
        let (mut found, own) = (LocalRules::default(), api.registry.local_rules().changes());
        if !own.is_empty() {
            found.by_host.insert(api.options.node_name.clone(), own);
        }

        let with_rules = states.iter().filter(|(_, state)| state.has_gap(GapKind::LocalRule));
        let mut nodes = BTreeSet::from_iter(with_rules.map(|(name, _)| name.clone()));
        nodes.remove(&api.options.node_name);

        let mut replies =
            host_services::ask(api, ServicesQuestion { nodes: nodes.clone(), ..Default::default() }).await;
        for node in nodes {
            if let Some(reply) = replies.remove(&node) {
                found.by_host.insert(node, local_rules::decode(&reply.local_rules));
            } else {
                found.notes.push(format!("not evaluated: the local rules of {node}, which does not answer"));
            }
        }
        Ok(found)
    }
}
