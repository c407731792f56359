//! `dashboard`: serves the web page on loopback, with the rights of the caller.
//!
//! The folder `page` has the HTML, CSS and JavaScript. `requests` authenticates and routes each request, and forwards those for the API
//! within the `limits`. `launch` starts the browser. The other modules add what the API does not offer:
//!
//! - `history`, `tables` and `trace` add the words of the terminal.
//! - `changes` has the difference and the plan of a change.
//! - `actions` has the commands behind the buttons, `rules` those for rules, and `hosts` what the forms for a host must know.

mod actions;
mod changes;
mod history;
mod hosts;
mod launch;
mod limits;
mod requests;
mod rules;
mod tables;
mod trace;

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use appliance_protocol::queries::exposure::ExposureRequest;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::{LocalSet, spawn_local};

use self::actions::Actions;
use self::launch::Ticket;
use self::requests::Server;
use crate::args::traffic::Dashboard;
use crate::client::Client;
use crate::completion::service_names;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

const CONNECTIONS_MAX: usize = 64;

/// The number of API clients. Each sends one request at a time, and a browser sends up to six. With fewer clients, a query that waits for a
/// silent host would delay the status of the cluster, and the page would report that the node does not answer.
const CLIENTS: usize = 6;

/// The pause after a connection could not be accepted.
const RETRY: Duration = Duration::from_millis(100);

pub(crate) async fn run(args: &Dashboard, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let connection = env.connection()?;
    let clients = (0..CLIENTS).map(|_| env.client_of(&connection).map(Rc::new));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;
    let client = &clients[0];

    // Test the connection first, because a wrong socket or kubeconfig is easier to understand here than on the page.
    client.get(appliance_protocol::path::STATUS).await?;

    let port = args.port.unwrap_or(0);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .await
        .and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (address, listener) = listener
        .map_err(|error| format!("cannot listen on 127.0.0.1:{port}: {error}; choose another --port"))?;

    // The page sends this secret with each API request, which keeps other users of this machine out.
    let secret = random_text()?;
    let url = format!("http://{address}/#secret={secret}");
    env.console.out(&format!("{url}\n"));
    env.console.note_json(|| serde_json::json!({"url": url}));
    env.console.flush_json();
    env.console.err("Open this address. It works until you press Ctrl-C.\n");

    let ticket = Ticket::new(random_text()?, address);
    if !args.no_open {
        ticket.open_browser();
    }

    let facts = facts(env, client).await;
    let actions = Actions { connection: env.connection_arguments() };
    let server = Rc::new(Server { clients, secret, ticket, facts, actions });
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let serve = async {
        while let Ok(permit) = room.clone().acquire_owned().await {
            let Ok((stream, peer)) = listener.accept().await else {
                tokio::time::sleep(RETRY).await;
                continue;
            };
            let server = server.clone();
            spawn_local(async move {
                let (_permit, server) = (permit, &server);
                let service =
                    service_fn(
                        |request| async move { Ok::<_, Infallible>(server.respond(request, peer).await) },
                    );
                // An error means that the browser has closed the connection.
                let _ = http1::Builder::new()
                    .timer(TokioTimer::new())
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    };
    LocalSet::new().run_until(serve).await;
    Ok(ExitStatus::Success)
}

/// What only this process knows: the names of services on this machine, and which trials it can confirm.
///
/// A confirmation must come from a connection that is newer than its trial. Over the network, each button makes a new one. At the
/// socket, only the SSH session of this process counts, so it can at most confirm a trial that is open already.
async fn facts(env: &Environment, client: &Client) -> Value {
    let mut earlier_trial = None;
    if client.is_local() && (env.ssh_connection)().is_some() {
        let status = client.query(&ExposureRequest::default()).await;
        earlier_trial = status.ok().and_then(|status| status.trial).map(|trial| trial.name);
    }

    json!({"confirmsTrials": !client.is_local(), "earlierTrial": earlier_trial, "services": service_names()})
}

fn random_text() -> Result<String, String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| format!("cannot make a secret: {error}"))?;

    Ok(format!("{:032x}", u128::from_ne_bytes(bytes)))
}
