//! `completion`: prints a shell script that completes `appliance ctl` and `calicoctl`.

use serde_json::json;

use crate::args::Completion;
use crate::completion;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

pub(crate) fn run(args: &Completion, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let script = completion::script(&args.shell.to_string(), &["appliance", "calicoctl"])
        .ok_or("this shell is not supported")?;
    env.console.out(&script);
    env.console.note_json(|| json!({"script": script}));
    Ok(ExitStatus::Success)
}
