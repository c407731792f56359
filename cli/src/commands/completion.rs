//! `completion`: prints a shell script that completes `appliance ctl` and `calicoctl`.

use crate::args::Completion;
use crate::completion;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

pub(crate) fn run(args: &Completion, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let script = completion::script(&args.shell.to_string(), &["appliance", "calicoctl"])
        .ok_or("this shell is not supported")?;
    env.console.out(&script);
    Ok(ExitStatus::Success)
}
