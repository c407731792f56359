//! Sends the Exposure query, for `status`, `report` and the preview of `protect`. The *exposure* of a host is the list of its listening
//! ports, each with its program and with the clients that the rules let in.

use appliance_analysis::exposure::{HostExposure, Service};
use appliance_host::sockets::listeners;
use appliance_protocol::queries::exposure::{ExposureFlags, ExposureRequest, ExposureStatus};

use crate::client::Client;
use crate::commands::stored;
use crate::exit::CommandError;

/// Asks also for the table of who can reach which port.
pub(super) async fn ask_with_tables(
    client: &Client,
    request: ExposureRequest,
) -> Result<ExposureStatus, CommandError> {
    ask(client, ExposureRequest { flags: ExposureFlags { access: true, ..request.flags }, ..request }).await
}

pub(super) async fn ask(client: &Client, request: ExposureRequest) -> Result<ExposureStatus, CommandError> {
    let flags = ExposureFlags { view: true, ..request.flags };
    let mut status = stored::query(client, &ExposureRequest { flags, ..request }).await?;

    if let Some(own) =
        status.hosts.iter_mut().find(|host| client.is_local() && client.node() == Some(&host.name))
    {
        add_processes(own);
    }
    Ok(status)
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
