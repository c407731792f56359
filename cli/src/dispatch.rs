//! Calls the code of the command that the user has typed.

use appliance_resources::Message;

use crate::args::cluster::Cluster;
use crate::args::trial::TrialFlags;
use crate::args::{Command, Sever, WriteFlags};
use crate::commands::firewall::instead_of::replaced;
use crate::commands::{
    advice, batch, blame, cluster, completion, convert, datastore, delete, describe, diff, edit, endpoint,
    explain, firewall, get, history, label, local_node, patch, prune, rollback, sever, test, trace, trial,
    version,
};
use crate::dashboard;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::summary::Verb;

/// Runs one command. With `--sever`, it then ends the open connections that the change denies.
pub(crate) async fn run(command: Command, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let severs = command.severs();
    env.console.lacking_flags = advice::lacking_flags(&command);

    match run_verb(command, env).await? {
        ExitStatus::Success if severs => sever::run(&Sever::default(), env).await.map_err(|why| {
            why.context("the change is stored, but connections may continue: ")
                .then(Message::from("; repeat with ").mention("sever"))
        }),
        _ if severs => Err("no connection was ended, because the change is not complete".into()),
        status => Ok(status),
    }
}

/// Calls the function for the command. The large futures are boxed, because an unoptimised build gives each arm its own space on the stack.
async fn run_verb(command: Command, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match command {
        Command::Protect(args) => Box::pin(firewall::protect::protect(&args, env)).await,
        Command::Unprotect(args) => Box::pin(firewall::protect::unprotect(&args, env)).await,
        Command::Import(args) => Box::pin(firewall::import::run(&args, env)).await,
        Command::Allow(args) => {
            Box::pin(firewall::rule::allow(&args, replaced(args.rule.instead_of.as_deref())?, env)).await
        }
        Command::Deny(args) => {
            Box::pin(firewall::rule::deny(&args, replaced(args.rule.instead_of.as_deref())?, env)).await
        }
        Command::PortForward(args) => {
            Box::pin(firewall::nat::port_forward(&args, replaced(args.rule.instead_of.as_deref())?, env))
                .await
        }
        Command::Masquerade(args) => {
            Box::pin(firewall::nat::masquerade(&args, replaced(args.rule.instead_of.as_deref())?, env)).await
        }
        Command::Block(args) => Box::pin(firewall::block::block(&args, env)).await,
        Command::Unblock(args) => Box::pin(firewall::block::unblock(&args, env)).await,
        Command::NeverBlock(args) => Box::pin(firewall::list::never_block(&args, env)).await,
        Command::List(args) => Box::pin(firewall::list::store(&args, env)).await,
        Command::Refresh(args) => Box::pin(firewall::list::refresh(&args, env)).await,
        Command::Status(args) => firewall::status::run(&args, env).await,
        Command::Services(args) => firewall::services::run(&args, env),
        Command::Export { stale } => firewall::rules_file::export(stale, env).await,
        Command::ClusterAccess(args) => Box::pin(firewall::cluster_access::run(&args, env)).await,
        Command::Sync(args) => Box::pin(firewall::rules_file::sync(&args, env)).await,
        Command::Report(args) => firewall::report::run(&args, env).await,
        Command::Drops(args) => firewall::flows::drops(&args.filter, env).await,
        Command::Flows(args) => firewall::flows::flows(&args.filter, env).await,
        Command::Suggest(args) => Box::pin(firewall::suggest::run(&args, env)).await,
        Command::Unused(args) => firewall::unused::run(&args, env).await,
        Command::Dashboard(args) => dashboard::run(&args, env).await,
        Command::Create(args) => {
            Box::pin(batch::run(Verb::Create, &args.input, &args.write, &args.trial, args.skip_exists, env))
                .await
        }
        Command::Apply(args) => match prune::labels(&args.prune)? {
            Some(labels) => Box::pin(prune::apply(&args, &labels, env)).await,
            None => {
                Box::pin(batch::run(
                    Verb::Apply,
                    &args.common.input,
                    &args.common.write,
                    &args.common.trial,
                    false,
                    env,
                ))
                .await
            }
        },
        Command::Replace(args) => {
            Box::pin(batch::run(Verb::Replace, &args.input, &args.write, &args.trial, false, env)).await
        }
        Command::Validate(input) => {
            Box::pin(batch::run(
                Verb::Validate,
                &input,
                &WriteFlags::default(),
                &TrialFlags::default(),
                false,
                env,
            ))
            .await
        }
        Command::Convert(args) => convert::run(&args, env),
        Command::Delete(args) => Box::pin(delete::run(&args, env)).await,
        Command::Get(args) => get::run(&args, env).await,
        Command::Patch(args) => Box::pin(patch::run(&args, env)).await,
        Command::Label(args) => Box::pin(label::run(&args, env)).await,
        Command::Edit(args) => Box::pin(edit::run(&args, env)).await,
        Command::Diff(args) => diff::run(&args, env).await,
        Command::History(args) => history::run(&args, env).await,
        Command::Blame(args) => blame::run(&args, env).await,
        Command::Rollback(args) => Box::pin(rollback::run(&args, env)).await,
        Command::Undo(args) => Box::pin(rollback::undo(&args, env)).await,
        Command::Trial(verb) => Box::pin(trial::run(verb, env)).await,
        Command::Describe(args) => describe::run(&args, env).await,
        Command::Trace(args) => trace::run(&args, env).await,
        Command::Test(args) => test::run(&args, env).await,
        Command::Sever(args) => sever::run(&args, env).await,
        Command::Explain(args) => explain::run(&args, env),
        Command::Endpoint(args) => endpoint::run(&args, env).await,
        Command::Cluster(Cluster::Status(args)) => cluster::status::run(&args, env).await,
        Command::Cluster(Cluster::Resume { yes }) => cluster::resume::run(yes, env).await,
        Command::Cluster(Cluster::Ping(args)) => cluster::ping::run(&args, env).await,
        Command::Cluster(Cluster::RaiseFeatureLevel(args)) => cluster::feature_level::run(&args, env).await,
        Command::Cluster(Cluster::Check { quiet, accept, format }) => {
            cluster::status::check(quiet, &accept, format.output, env).await
        }
        Command::Join(args) => cluster::join::run(args, env).await,
        Command::Leave(args) => cluster::leave::run(&args, env).await,
        Command::Datastore(args) => datastore::run(args, env).await,
        Command::Member(verb) => cluster::member::run(verb, env).await,
        Command::Leader(verb) => cluster::leader::run(verb, env).await,
        Command::Token(verb) => cluster::token::run(verb, env).await,
        Command::Snapshot(verb) => cluster::snapshot::run(verb, env).await,
        Command::Recover(args) => cluster::recover::run(&args, env).await,
        Command::Node(verb) => local_node::run(verb, env).await,
        Command::Ca(verb) => cluster::ca::run(verb, env).await,
        Command::Kubeconfig(args) => cluster::kubeconfig::run(&args, env).await,
        Command::Credential(verb) => cluster::credential::run(verb, env).await,
        Command::Version(args) => version::run(&args, env).await,
        Command::Completion(args) => completion::run(&args, env),
    }
}
