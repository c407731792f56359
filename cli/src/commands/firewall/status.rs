//! `status`: asks a node what the hosts expose. `output::status` has the text.

use appliance_analysis::exposure::{ExposureStatus, HostExposure, Service};
use appliance_host::sockets::listeners;
use appliance_resources::yaml;
use serde_json::{Value, json};

use super::{address_status, stored};
use crate::args::cluster::{OutputFlag, OutputFormat};
use crate::args::firewall::Status;
use crate::client::Client;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output;
use crate::response::decode;

pub(crate) async fn run(args: &Status, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let status = ask(
        &client,
        json!({"hosts": Vec::from_iter(args.host.iter().map(|host| host.to_lowercase())), "all": args.all}),
    )
    .await;
    // A host can have an address as its name, so the node is asked for that host first.
    if status.is_err()
        && let Some(address) = args.host.as_ref().and_then(|text| text.parse().ok())
    {
        env.console.out(&address_status::text(&client, address, args.format.output).await?);
        return Ok(ExitStatus::Success);
    }
    if status.is_err() && matches!(args.host.as_deref(), Some("verbose" | "numbered")) {
        env.console.err("This is the form of ufw. Here the command is:\n\tappliance ctl status -o wide\n");
        return Box::pin(run(
            &Status { host: None, all: false, format: OutputFlag { output: OutputFormat::Wide } },
            env,
        ))
        .await;
    }
    let status = status?;
    let now = env.now.into();
    let limit = |limit| if args.format.output == OutputFormat::Wide { usize::MAX } else { limit };
    let text = match (args.format.output, &status.hosts[..]) {
        (OutputFormat::Json, _) => output::json::render(&json!(status)),
        (OutputFormat::Yaml, _) => yaml::write(&json!(status)),
        (_, [host]) if !args.all => output::status::of_one_host(&status, host, now, limit),
        _ => output::status::of_all_hosts(&status, now, limit),
    };
    env.console.out(&text);
    Ok(ExitStatus::Success)
}

/// Creates an Exposure with this `spec`.
pub(super) async fn ask(client: &Client, spec: Value) -> Result<ExposureStatus, CommandError> {
    let mut status: ExposureStatus = decode(&stored::query(client, "exposures", spec).await?)?;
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
