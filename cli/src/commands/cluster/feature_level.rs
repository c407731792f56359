//! `cluster raise-feature-level`: raises the feature level without waiting for members of an older version that are switched off.
//!
//! The feature level says which kinds of rules the cluster can use. It normally rises when all members are upgraded.

use appliance_protocol::members::RaiseLevel;

use super::args::RaiseFeatureLevel;
use super::{administer, cluster_status, confirm, print_message};
use crate::cluster_status::advice::members_below_highest_level;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

pub(crate) async fn run(args: &RaiseFeatureLevel, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let status = cluster_status(&client).await?;
    let level = status.feature_level.unwrap_or_default();
    let older = members_below_highest_level(&status).join(", ");
    if older.is_empty() {
        env.console.say(format!(
            "Nothing to do: the feature level is {level}, and no member keeps it from rising.\n"
        ));
        return Ok(ExitStatus::Success);
    }
    let question = format!(
        "The feature level will rise, although {older} does not support it. When such a host returns, it keeps its last ruleset \
         until it is upgraded. The level cannot be lowered again."
    );
    confirm(env, args.yes, &question)?;
    let answer = administer(&client, &RaiseLevel {}).await?;
    print_message(env, &answer, "The feature level is raised.");
    Ok(ExitStatus::Success)
}
