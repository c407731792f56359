//! `cluster-access`: sets which clients may reach the ports of the cluster itself.
//!
//! At a terminal, the command shows the plan and asks. A script gets a warning about the clients that lose access.

use appliance_resources::command::{ClusterPortsSpec, CommandSpec};

use super::protect::read_consent;
use super::send::PendingCommand;
use crate::args::firewall::ClusterAccess;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::views::plan::PlanView;

pub(super) fn spec(args: &ClusterAccess) -> ClusterPortsSpec {
    ClusterPortsSpec { from: args.from.clone() }
}

pub(crate) async fn run(args: &ClusterAccess, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let mut command =
        PendingCommand::new(env, CommandSpec { cluster_access: Some(spec(args)), ..CommandSpec::default() })?;
    let is_change = command.preview().await?.changed == Some(true);

    // There is no plan in a pipe, if nothing changes, or if the node cannot calculate one. With `-o`, the objects take its place.
    let prints_objects = args.change.objects().is_some();
    let plan = if prints_objects { None } else { command.plan(env, args.change.is_wide()).await };
    if let Some(plan) = plan {
        plan.show_as_paragraph(env, PlanView::default());
    } else if is_change && !args.change.impact {
        command.warn_of_lost_access(env).await;
    }

    let needs_consent = is_change && env.interactive && !args.yes && !args.change.is_dry_run();
    if needs_consent {
        (env.discard_typed)();
        env.console.err("Continue? [y/N] ");
        read_consent(env)?;
    }

    command.run(env, &args.change).await
}
