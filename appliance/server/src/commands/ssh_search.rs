//! Asks hosts what `protect` must know about them: their SSH ports, their listeners and their networks.

use std::collections::{BTreeMap, BTreeSet};

use appliance_agent::services::ServicesQuestion;
use appliance_planner::protect::SshSearch;
use appliance_registry::error::ApiError;
use appliance_resources::Kind;
use appliance_resources::packet::TCP;

use crate::api::Api;
use crate::call::Call;
use crate::host_services;
use crate::request::{Scope, Verb};
use crate::verbs::transaction;

/// Returns a result for each host, which is empty if the host does not respond. With `ssh`, the hosts look for their SSH servers.
pub(crate) async fn ask(
    api: &Api,
    call: &Call<'_>,
    hosts: BTreeSet<String>,
    ssh: bool,
) -> Result<BTreeMap<String, SshSearch>, ApiError> {
    // The search makes the hosts connect to their own ports, so a viewer must not start it.
    if transaction::authorise(call).is_err() {
        call.authorise(Verb::Update, &Scope { kind: Kind::FelixConfiguration, namespace: None, name: None })?;
    }

    let request = ServicesQuestion { nodes: hosts.clone(), ssh, inventory: true, ..Default::default() };
    let mut replies = host_services::ask(api, request).await;

    let mut searches = BTreeMap::new();
    for host in hosts {
        let reply = replies.remove(&host).unwrap_or_default();
        let listening = reply.services.iter().filter(|service| service.protocol == TCP);
        let search = SshSearch {
            listening: listening.map(|service| service.port).collect(),
            loopback_ports: reply.loopback_ports,
            found: reply.ssh_ports,
            network: reply.inventory.map(|inventory| inventory.bounded().network),
            session: None,
        };
        searches.insert(host, search);
    }
    Ok(searches)
}

/// Notes the port of the user's own session, whose server the host may not recognize.
pub(crate) fn add_session(api: &Api, call: &Call<'_>, hosts: &mut BTreeMap<String, SshSearch>) {
    if !call.caller.is_at_socket() {
        return;
    }
    if let Some(search) = hosts.get_mut(&api.options.node_name) {
        search.session = call.ssh_connections().first().map(|session| session.local.port());
    }
}
