//! Asks hosts for the facts that explain why an allowed connection can still fail, such as their sockets and the drops of other programs.
//! Traces, exposures and commands turn these facts into remarks and warnings.

use std::time::Duration;

use appliance_agent::questions::ask_nodes::AskNodes;
use appliance_agent::questions::{Question, host_facts};
use appliance_analysis::diagnosis::{Facts, HostFacts, Inquiry};
use appliance_resources::compact::CollectMap;

use crate::api::Api;
use crate::enforcement::silent_hosts;

/// The facts are only remarks, so a command does not wait long for them.
const TIME_LIMIT: Duration = Duration::from_secs(2);

/// The answers by host. A host that is known to be down is not asked, and a restricted host can ask only itself.
pub(crate) async fn ask(api: &Api, mut inquiry: Inquiry) -> Facts {
    let cluster = api.cluster();
    let own = inquiry.hosts.take(&cluster.node_name);

    if !inquiry.hosts.is_empty() {
        let can_ask = !cluster.restricted && api.registry.raft().status().has_quorum();
        let silent = silent_hosts(cluster).unwrap_or_default();
        inquiry.hosts.retain(|host| can_ask && !silent.contains(host));
    }

    let own = async { Some((own?, host_facts::read(inquiry.clone(), &api.options.traffic).await?)) };
    let others = async {
        if inquiry.hosts.is_empty() {
            return Facts::new();
        }
        let question = Question::HostFacts(inquiry.clone());
        let ask = AskNodes { question, nodes: inquiry.hosts.clone(), time_limit: TIME_LIMIT };
        ask.send::<HostFacts>(cluster).await.unwrap_or_default()
    };

    let (own, others) = tokio::join!(own, others);
    others.into_iter().map(|(host, facts)| (host, facts.bounded())).chain(own).collect_map()
}
