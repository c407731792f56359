//! `cluster-access`: sets which clients may reach the ports of the cluster itself.
//!
//! At a terminal, the command shows the plan and asks. A script gets a warning about the clients that lose access.

use appliance_resources::command::{ClusterPortsSpec, CommandSpec};

use super::protect::read_consent;
use super::send::PendingCommand;
use crate::args::firewall::ClusterAccess;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

pub(super) fn spec(args: &ClusterAccess) -> ClusterPortsSpec {
    ClusterPortsSpec { from: args.from.clone() }
}

pub(crate) async fn run(args: &ClusterAccess, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let mut command =
        PendingCommand::new(env, CommandSpec { cluster_access: Some(spec(args)), ..CommandSpec::default() })?;
    let is_change = command.preview().await?.changed == Some(true);

    env.console.has_data = args.change.objects().is_some();
    if let Some(planned) = command.plan(env, args.change.is_wide()).await {
        planned.show_with_warnings(env);
    }

    let needs_consent = is_change && env.interactive && !args.yes && !args.change.is_dry_run();
    if needs_consent {
        (env.discard_typed)();
        env.console.err("Continue? [y/N] ");
        read_consent(env)?;
    }

    command.run(env, &args.change).await
}
