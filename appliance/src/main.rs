//! `appliance`: a host firewall for machines that are not in a cloud.
//!
//! Parses the command line and runs the node ([`node::startup`]) or the administrator's command (`appliance_cli`). An error
//! that ends the node is printed here, as one line with an exit code.

// libFuzzer has its own `main`.
#![cfg_attr(fuzzing, no_main)]

mod args;
mod config;
mod disarm;
#[cfg(test)]
mod fuzz;
mod migrate;
mod node;
mod offline;
mod setup;
mod terminal;
mod version;

use std::process::ExitCode;

use args::{Args, Command, JsonFlag, WithJson};
use node::running_node::Ending;
use serde_json::Value;
use terminal::{CommandError, Terminal};

fn main() -> ExitCode {
    let args = match Args::from_command_line() {
        Ok(args) => args,
        Err(code) => return code,
    };
    match args.command {
        Command::Run(run) => {
            match config::sources::load(*run).map_err(Into::into).and_then(node::startup::run) {
                Ok(Ending::Stop) => ExitCode::SUCCESS,
                Ok(Ending::Restart) => fail(&appliance_cluster::restart::exec()),
                Err(error) => fail(error.as_ref()),
            }
        }
        Command::Ctl(ctl) => appliance_cli::run(*ctl, version::COMMIT, offline::FUNCTIONS),
        Command::Disarm(WithJson { args, flag }) => run(&flag, |terminal| disarm::disarm(args, terminal)),
        Command::Arm(WithJson { args, flag }) => run(&flag, |terminal| disarm::arm(args, terminal)),
        Command::Install(WithJson { args, flag }) => run(&flag, |terminal| {
            setup::install::run(args, <Args as clap::CommandFactory>::command(), terminal)
        }),
        Command::Reset(WithJson { args, flag }) => run(&flag, |terminal| setup::reset::run(args, terminal)),
        Command::Version(flag) => run(&flag, |terminal| Ok(version::print("nft".as_ref(), terminal))),
    }
}

/// Runs a command for this host, which returns the fields of its JSON.
fn run(flag: &JsonFlag, command: impl FnOnce(&mut Terminal) -> Result<Value, CommandError>) -> ExitCode {
    let mut terminal = Terminal::new(flag.json);
    let result = command(&mut terminal);

    terminal.print_result(&result);
    result.map_or_else(|error| fail(error.as_ref()), |_| ExitCode::SUCCESS)
}

fn fail(error: &dyn std::error::Error) -> ExitCode {
    // Not logged: the log level is a setting, but this line must always be printed.
    terminal::print_error(&format!("appliance: {error}\n"));
    ExitCode::FAILURE
}
