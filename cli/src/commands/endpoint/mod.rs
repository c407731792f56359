//! `endpoint`: the endpoint commands of the old Python calicoctl, for HostEndpoints and WorkloadEndpoints.
//!
//! Tables and messages follow the published page of those commands, and everything goes to standard output. `parse`
//! reads the arguments, `list` converts the objects, `show` and `profile` are the commands.

mod list;
mod parse;
mod profile;
mod show;

use serde_json::json;

use crate::args::{ENDPOINT_USAGE, EndpointArgs};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::boxed_table;

use parse::Action;

pub(crate) async fn run(args: &EndpointArgs, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let Some(action) = parse::parse(args) else { return Err(format!("Usage: {ENDPOINT_USAGE}").into()) };
    match action {
        Action::Show { filter, detailed } => {
            let client = env.client()?;
            let endpoints = list::list(&client, &filter).await?;
            env.console.note_json(|| json!({"endpoints": endpoints}));
            let table = if detailed { show::detailed(&endpoints) } else { show::per_host(&endpoints) };
            env.console.out(&format!("{}\n", boxed_table::render(&table)));
            Ok(ExitStatus::Success)
        }
        Action::Profile { filter, change, profiles } => profile::run(&filter, change, &profiles, env).await,
        Action::ShowProfiles { filter } => profile::show(&filter, env).await,
    }
}
