//! Sends the Exposure query, for `status`, `report` and the preview of `protect`. The *exposure* of a host is the list of its listening
//! ports, each with its program and with the clients that the rules let in.

use appliance_analysis::exposure::{HostExposure, Service};
use appliance_host::sockets::listeners;
use appliance_protocol::queries::exposure::{ExposureFlags, ExposureRequest, ExposureStatus};
use appliance_resources::text::printable;

use crate::client::Client;
use crate::commands::stored;
use crate::exit::CommandError;

/// The optional fields to request besides those that scripts get. An older node adds nothing.
#[derive(Clone, Copy)]
pub(super) enum Extra {
    /// The rules that lack something, such as an address.
    Remarks,
    /// The parts of messages, and the titles of rules.
    Words,
    /// All of `Words`, and for each host the table of who can reach which port.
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
        Extra::Remarks => ExposureFlags { remarks: true, ..request.flags },
        Extra::Words => ExposureFlags { view: true, ..request.flags },
        Extra::Tables => ExposureFlags { view: true, access: true, ..request.flags },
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

/// The remarks of all hosts as warnings for a script, because standard output in a pipe must not change between releases.
pub(super) fn remarks(hosts: &[HostExposure]) -> Vec<String> {
    let remarks = hosts.iter().flat_map(|host| host.remarks.iter().map(move |remark| (host, remark)));

    remarks.map(|(host, remark)| printable(&format!("on {}, {}", host.name, remark.text))).collect()
}

/// Fills in the program names that the node could not find on this host. `ctl` may have the right to inspect more processes than the node.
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
