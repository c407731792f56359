//! Asks a node what the hosts expose, for `status`, `report` and the previews.

use appliance_analysis::exposure::{HostExposure, Service};
use appliance_host::sockets::listeners;
use appliance_protocol::queries::exposure::{ExposureFlags, ExposureRequest, ExposureStatus};
use appliance_resources::text::printable;

use crate::client::Client;
use crate::commands::stored;
use crate::exit::CommandError;

/// What the node adds to the released fields of an Exposure. An older node adds nothing.
#[derive(Clone, Copy)]
pub(super) enum Extra {
    /// The rules that lack something, such as an address.
    Remarks,
    /// The parts of messages, and the titles of rules.
    Words,
    /// These, and the table of access of each host.
    Tables,
}

/// Asks with the flags of [`Extra::Words`].
pub(super) async fn ask(client: &Client, request: ExposureRequest) -> Result<ExposureStatus, CommandError> {
    ask_with(client, request, Extra::Words).await
}

pub(super) async fn ask_with(
    client: &Client,
    request: ExposureRequest,
    extra: Extra,
) -> Result<ExposureStatus, CommandError> {
    let flags = match extra {
        Extra::Remarks => ExposureFlags { view: false, access: false, remarks: true },
        Extra::Words => ExposureFlags { view: true, access: false, remarks: false },
        Extra::Tables => ExposureFlags { view: true, access: true, remarks: false },
    };
    let mut status = stored::query(client, &ExposureRequest { flags, ..request }).await?;

    // An older node sends no state, and its list of ports ignores the gaps.
    for host in status.hosts.iter_mut().filter(|host| host.host_state.is_none()) {
        let mut state = host.state();
        // Such a node describes each host with the open trial.
        state.trial = status.trial.as_ref().map(|trial| trial.name.clone());
        host.set_state(state);
    }
    if let Some(own) =
        status.hosts.iter_mut().find(|host| client.is_local() && client.node() == Some(&host.name))
    {
        add_processes(own);
    }
    Ok(status)
}

/// The text in a pipe stays as it was released, so a script gets the remarks as warnings.
pub(super) fn remarks(hosts: &[HostExposure]) -> Vec<String> {
    let remarks = hosts.iter().flat_map(|host| host.remarks.iter().map(move |remark| (host, remark)));

    remarks.map(|(host, remark)| printable(&format!("on {}, {}", host.name, remark.text))).collect()
}

/// This process may look into more processes than the node.
fn add_processes(own: &mut HostExposure) {
    let mut unnamed: Vec<&mut Service> = own.exposure.all_services().collect();
    unnamed.retain(|service| service.process.is_empty() && service.published_as.is_none());
    if unnamed.is_empty() {
        return;
    }
    let sockets = listeners::list().unwrap_or_default();
    for service in unnamed {
        let port = (service.protocol, service.port);
        if let Some(socket) = sockets.iter().find(|socket| (socket.protocol, socket.local.port()) == port) {
            service.process.clone_from(&socket.process);
        }
    }
}
