//! Asks hosts which programs listen on them, and how well they are protected. `status`, `protect` and the plans of changes use this.

use std::collections::BTreeMap;

use appliance_agent::connections::local::LocalConnections;
use appliance_agent::questions::Question;
use appliance_agent::questions::ask_nodes::AskNodes;
use appliance_agent::services::{ServicesQuestion, ServicesReply, TIME_LIMIT};

use crate::api::Api;

/// Returns the replies by node name. A host that does not respond has no entry. A restricted host can ask only itself.
pub(crate) async fn ask(api: &Api, mut request: ServicesQuestion) -> BTreeMap<String, ServicesReply> {
    let cluster = api.cluster();
    let local = LocalConnections {
        registry: api.registry.clone(),
        node_name: cluster.node_name.clone(),
        always_open: cluster.always_open.clone(),
        report: api.options.report.clone(),
        dns: api.options.dns.clone(),
    };
    let drops = api.options.traffic.drop_problems.clone();

    let own = request.nodes.take(&cluster.node_name);
    let own = async { Some((own?, ServicesReply::new(local, drops, request.clone()).await?)) };
    let others = async {
        if request.nodes.is_empty() || cluster.restricted {
            return BTreeMap::new();
        }
        let (question, nodes) = (Question::Services(request.clone()), request.nodes.clone());
        AskNodes { question, nodes, time_limit: TIME_LIMIT }.send(cluster).await.unwrap_or_default()
    };

    let (own, mut replies) = tokio::join!(own, others);
    replies.extend(own);
    replies
}
