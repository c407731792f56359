//! Warns of the flows that worked before the open trial, and that its rules deny. They come from the traffic records of the hosts. So they
//! include the clients that have not tried again, while [`super::watch`] shows only real drops.

use std::net::SocketAddr;
use std::time::Duration;

use appliance_protocol::queries::impact::ImpactRequest;
use appliance_protocol::queries::login_check::Login;
use appliance_protocol::queries::traffic::TrafficStatus;
use appliance_resources::packet::TCP;
use tokio::time::timeout;

use super::state::State;
use super::watch::{self, Watch};
use crate::client::Client;
use crate::environment::Environment;
use crate::facts::denied_flows::{flow_count, flow_lines};
use crate::write::gate::PARTS_OF_TRIAL;

/// Time limit for a query. The hosts have three seconds for their answers.
const TIME_LIMIT: Duration = Duration::from_secs(4);

/// Asks the node for these flows. `None` if it does not answer in time.
pub(super) async fn find(client: &Client, trial: &State) -> Option<TrafficStatus> {
    let request = ImpactRequest::denied_flows(&trial.name);
    Some(timeout(time_limit(trial), client.query(&request)).await.ok()?.ok()?.flows)
}

/// Prints the flows that the kernel has really dropped. Returns whether there are any.
pub(super) async fn print_observed(env: &mut Environment, client: &Client, trial: &State) -> bool {
    let mut watch = Watch::new(client, &trial.name);

    match watch.ask(time_limit(trial)).await {
        Ok(stopped) => {
            watch::print(env, watch.new_lines(&stopped));
            stopped.count() > 0
        }
        Err(why) => {
            watch::print(env, watch.lines_about_failure(why));
            false
        }
    }
}

fn time_limit(trial: &State) -> Duration {
    TIME_LIMIT.min(trial.spec.duration() / PARTS_OF_TRIAL)
}

/// Prints a warning for each of the first flows, unless the warning about a lock-out has named them. Returns whether there are any.
pub(super) fn warn(env: &mut Environment, flows: Option<&TrafficStatus>) -> bool {
    let Some(flows) = flows.filter(|flows| flow_count(flows) > 0) else { return false };
    if are_closed_logins(flows, &env.console.outcome().record().closed_logins) {
        return true;
    }

    let count = match flow_count(flows) {
        1 => "1 flow that worked before the trial is".to_owned(),
        count => format!("{count} flows that worked before the trial are"),
    };
    env.console.warn(format!("{count} denied now"));
    for line in flow_lines(flows, env.clock()) {
        env.console.warn(format!("  {line}"));
    }
    true
}

/// Whether each flow is one of the logins in the warning about a lock-out.
fn are_closed_logins(status: &TrafficStatus, logins: &[Login]) -> bool {
    let are_all_logins = status.traffic.flows.iter().map(|flow| &flow.key).all(|key| {
        let login = Login { from: Some(key.source), to: SocketAddr::new(key.destination, key.port) };
        key.protocol == TCP && logins.contains(&login)
    });
    are_all_logins && status.traffic.more_flows == 0
}
