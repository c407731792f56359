//! Answers the question which DNAT rules of other programs this host has for one port. Of a large NAT table, such as that of kube-proxy,
//! the cluster stores only an outline. A trace then asks the host for the rules that it needs.

use std::collections::BTreeSet;

use appliance_analysis::tracer::PortRules;
use appliance_host::network;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::services::TIME_LIMIT;

/// Upper limit for concurrent answers. Each reads all tables of other programs.
static RUNNING: Semaphore = Semaphore::const_new(2);

/// The question. Only the nodes that it names answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PortRulesQuestion {
    pub nodes: BTreeSet<String>,
    pub port: u16,
}

/// `None` if this node is busy with other such questions, or cannot read its network.
pub async fn read(port: u16) -> Option<PortRules> {
    let permit = timeout(TIME_LIMIT, RUNNING.acquire()).await.ok()?.ok()?;
    let read = move || {
        let _permit = permit;
        Some(PortRules::new(&network::read().ok()?, port))
    };

    spawn_blocking(read).await.ok()?
}
