//! `node status`, `node checksystem` and `node diags`: the host on which the command runs. They need root, as in calicoctl.

mod diags;
mod status;
mod system;

use std::fs;
use std::os::unix::fs::MetadataExt;

use crate::args::cluster::Node;
use crate::commands::cluster::reseed;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

pub(crate) async fn run(verb: Node, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    if !matches!(verb, Node::Reseed { .. }) && !is_root() {
        env.console.note_json(|| serde_json::json!({"error": "only root can do this"}));
        env.console.out("Need super user privileges: Operation not permitted\n");
        return Ok(ExitStatus::Failure);
    }
    match verb {
        Node::Reseed { data_dir, yes } => reseed::run(data_dir.as_deref(), yes, env).await,
        Node::Status => status::run(env).await,
        Node::Checksystem { kernel_config } => system::run(kernel_config.as_deref(), env),
        Node::Diags { log_dir } => diags::run(&log_dir, env).await,
    }
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}
