//! Completes the DNAT rules for a trace. For some hosts, the cluster stores only an *outline* of these rules, which is not enough to follow
//! a packet. Such a host is asked for its actual rules for the traced port.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_agent::questions::ask_nodes::AskNodes;
use appliance_agent::questions::{Question as NodeQuestion, port_rules};
use appliance_agent::services::TIME_LIMIT;
use appliance_analysis::tracer::{PortRules, Question};
use appliance_registry::error::ApiError;
use appliance_registry::policy_cache::prepared::CachedPolicy;

use crate::api::Api;
use crate::queries;

/// The same policy with the present rules of those hosts. A host that does not answer keeps its outline.
pub(super) async fn fill(
    api: &Api,
    prepared: Arc<CachedPolicy>,
    question: &Question,
) -> Result<Arc<CachedPolicy>, ApiError> {
    let port = question.message.port;
    let (stored, question) = (Arc::clone(&prepared), question.clone());
    let hosts = queries::calculate(move |_| stored.policy.hosts_with_outlines(&question)).await?;

    let rules = ask(api, hosts, port).await;
    if rules.is_empty() {
        return Ok(prepared);
    }
    queries::calculate(move |_| Arc::new(prepared.with_policy(prepared.policy.with_port_rules(port, &rules))))
        .await
}

/// Asks `nodes` for their rules for `port`. A restricted host can ask only itself.
async fn ask(api: &Api, mut nodes: BTreeSet<String>, port: u16) -> BTreeMap<String, PortRules> {
    let mut rules = BTreeMap::new();
    if let Some(own) = nodes.take(&api.options.node_name) {
        rules.extend(port_rules::read(port).await.map(|found| (own, found)));
    }

    if !nodes.is_empty() && !api.cluster().restricted {
        let question = NodeQuestion::PortRules(port_rules::PortRulesQuestion { nodes: nodes.clone(), port });
        let ask = AskNodes { question, nodes, time_limit: TIME_LIMIT };
        rules.extend(ask.send::<PortRules>(api.cluster()).await.unwrap_or_default());
    }
    rules
}
