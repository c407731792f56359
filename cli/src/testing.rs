//! For tests: runs a command in this process, with a given clock and without a terminal.

use std::cell::RefCell;
use std::path::Path;

use clap::{CommandFactory, FromArgMatches};
use time::OffsetDateTime;

use crate::args::Calicoctl;
use crate::dispatch;
use crate::environment::Environment;
use crate::environment::offline::Offline;
use crate::exit::ExitStatus;

const NO_FILES: &str = "this test has no data directory";

const OFFLINE: Offline = Offline {
    network: || Ok(Default::default()),
    inspect: |_| Err(NO_FILES.to_owned()),
    plan: |_, _| Err(NO_FILES.to_owned()),
    kept_hosts: |_| Err(NO_FILES.to_owned()),
    restore: |_, _| Err(NO_FILES.to_owned()),
    reseed: |_| Err(NO_FILES.to_owned()),
    join: |_, _, _| Err(NO_FILES.to_owned()),
    try_modules: || Ok(Vec::new()),
};

thread_local! {
    /// The clap parser is cached, because building it takes longer than most commands.
    static PARSER: RefCell<clap::Command> = RefCell::new(Calicoctl::command());
}

/// What a command has printed.
#[derive(Debug, Default)]
pub struct Output {
    /// 0 after a success, otherwise 1.
    pub code: u8,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

/// Runs `line` as the arguments of `ctl` against the node at `socket`. The line is split as by a shell, and `input` is standard input.
///
/// # Panics
/// After a usage error.
pub async fn run(socket: &Path, line: &str, input: &str, now: OffsetDateTime) -> Output {
    let words = shlex::split(&format!("ctl {line}")).unwrap_or_else(|| panic!("{line}: an open quote"));
    let matches = PARSER.with_borrow_mut(|parser| parser.try_get_matches_from_mut(words));
    let parsed = matches.and_then(|matches| Calicoctl::from_arg_matches(&matches));
    let mut args = parsed.unwrap_or_else(|error| panic!("{line}: {error}")).args;
    args.connection.socket = Some(socket.to_owned());
    let mut env = Environment::captured(&args, input, OFFLINE, now);
    let result = dispatch::run(args.command.expect("a command"), &mut env).await;
    env.console.print_warnings();
    if let Err(error) = &result {
        env.console.err(&error.message);
    }
    let (out, err) = env.console.take();
    Output { code: u8::from(!matches!(result, Ok(ExitStatus::Success))), out, err }
}
