//! What a command uses besides its arguments: the console, standard input, the clock and the connection to a node.
//!
//! Environment variables are read only here, in `session` and in `terminal`. No node is contacted before a command calls [`Environment::client`], so
//! offline commands need neither a configuration nor a node.
//!
//! [`offline`] has the functions of the binary that need no running node.

pub(crate) mod offline;
pub(crate) mod session;
pub(crate) mod terminal;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::Path;
use std::time::Duration;

use appliance_host::sockets::ssh;
use appliance_resources::{Message, text};
use rustix::termios::{
    LocalModes, OptionalActions, QueueSelector, SpecialCodeIndex, tcflush, tcgetattr, tcsetattr,
};

use crate::args::{Args, Command, ConnectionFlags, Form};
use crate::client::{Client, ClientOptions};
use crate::config::{self, Connection, EnvironmentVariables};
use crate::console::Console;
use crate::environment::offline::{Logins, Offline};
use crate::environment::session::ssh_connection;
use crate::exit::CommandError;
use crate::facts::clock::Clock;

/// The controlling terminal of this process.
const TERMINAL: &str = "/dev/tty";

/// Upper limit for a typed answer.
pub(crate) const LINE_BYTES_MAX: u64 = 1_024;

/// Upper limit for a text with a secret.
const SECRET_BYTES_MAX: u64 = 64 * 1_024;

const CTRL_C: u8 = 3;

/// The value of `Environment::context_timeout`, except in tests.
const CONTEXT_TIMEOUT: Duration = Duration::from_secs(1);

/// The variables that name a node.
pub(crate) fn variables() -> EnvironmentVariables {
    EnvironmentVariables {
        socket: variable("APPLIANCE_SOCKET"),
        kubeconfig: variable("APPLIANCE_KUBECONFIG"),
        server: variable("APPLIANCE_SERVER"),
        kubectl: variable("KUBECONFIG"),
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Everything outside the process that one command can use.
pub(crate) struct Environment {
    pub(crate) console: Console,
    pub(crate) stdin: Box<dyn BufRead + Send>,
    /// The commit that the binary was built from, for `version`.
    pub(crate) commit: &'static str,
    /// Functions of the binary that work on files of the store.
    pub(crate) offline: Offline,
    /// The time at which the command started.
    pub(crate) now: time::OffsetDateTime,
    /// Time limit for the requests that only add detail to a view, such as the count of denied packets.
    pub(crate) context_timeout: Duration,
    /// Standard input is a terminal, so the command can ask questions.
    pub(crate) interactive: bool,
    /// Discards what the operator has typed so far.
    pub(crate) discard_typed: fn(),
    /// Returns the SSH connection of this shell.
    pub(crate) ssh_connection: fn() -> Option<String>,
    /// Returns the ports of the SSH servers on this machine.
    ssh_ports: fn() -> BTreeSet<u16>,
    /// The command that opens a file for editing.
    pub(crate) editor: String,
    /// The words of the command line, whose order the parsed arguments do not keep.
    pub(crate) words: Vec<String>,
    variables: EnvironmentVariables,
    flags: ConnectionFlags,
    pub(crate) reason: Option<String>,
    /// The reason from `--skip-tests`, with which a write may break a PolicyTest.
    pub(crate) skip_tests: Option<String>,
    /// The command changes something.
    changes: bool,
    can_close_ssh: bool,
    /// Whether the open SSH connections of the host may count as those of the operator, if this process cannot name its own session.
    counts_logins: bool,
    /// A node of another version causes a warning.
    checks_version: bool,
}

impl Environment {
    /// The environment of this process.
    pub(crate) fn of_process(args: &Args, commit: &'static str, offline: Offline) -> Environment {
        let copies_calicoctl = args.command.as_ref().is_some_and(Command::copies_calicoctl);
        let form = if copies_calicoctl { Some(Form::Plain) } else { args.general.output_form };

        let mut console = Console::of_process(terminal::screens(form));
        if args.command.as_ref().is_some_and(Command::is_paged) && !args.general.no_pager {
            console.pager = terminal::pager();
        }
        if let Err(problem) = terminal::form_of_variable() {
            console.warn(&problem);
        }

        Environment {
            console,
            stdin: Box::new(BufReader::new(io::stdin())),
            commit,
            offline,
            now: time::OffsetDateTime::now_utc(),
            context_timeout: CONTEXT_TIMEOUT,
            interactive: io::stdin().is_terminal(),
            // This fails if standard input is not a terminal, and then nothing was typed.
            discard_typed: || _ = tcflush(io::stdin(), QueueSelector::IFlush),
            ssh_connection,
            ssh_ports: ssh::of_processes,
            counts_logins: counts_logins(args),
            editor: variable("VISUAL").or_else(|| variable("EDITOR")).unwrap_or_else(|| "vi".to_string()),
            words: std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect(),
            variables: variables(),
            flags: args.connection.clone(),
            reason: args.general.reason.clone(),
            skip_tests: args.general.skip_tests.clone(),
            changes: args.command.as_ref().is_some_and(Command::changes),
            can_close_ssh: args.command.as_ref().is_some_and(Command::can_close_ssh),
            checks_version: checks_version(args),
        }
    }

    /// The clock with which a view words its times.
    pub(crate) fn clock(&self) -> Clock {
        Clock { now: self.now.into(), is_absolute: self.console.screen().is_plain }
    }

    /// An environment for tests: input and output are strings, and no environment variable is set.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn captured(
        args: &Args,
        stdin: &str,
        offline: Offline,
        now: time::OffsetDateTime,
    ) -> Environment {
        Environment {
            console: Console::captured(),
            stdin: Box::new(io::Cursor::new(stdin.as_bytes().to_vec())),
            commit: "unknown",
            offline,
            now,
            // A slow machine must print the same text.
            context_timeout: Duration::MAX,
            interactive: false,
            discard_typed: || (),
            ssh_connection: || None,
            ssh_ports: BTreeSet::new,
            counts_logins: false,
            editor: "false".to_string(),
            words: Vec::new(),
            variables: EnvironmentVariables::default(),
            flags: args.connection.clone(),
            reason: args.general.reason.clone(),
            skip_tests: args.general.skip_tests.clone(),
            changes: args.command.as_ref().is_some_and(Command::changes),
            can_close_ssh: args.command.as_ref().is_some_and(Command::can_close_ssh),
            checks_version: checks_version(args),
        }
    }

    /// Reads one line from standard input, without surrounding blanks.
    pub(crate) fn read_line(&mut self) -> Result<String, CommandError> {
        let mut line = String::new();
        let read = (&mut self.stdin).take(LINE_BYTES_MAX).read_line(&mut line);
        read.map_err(|error| format!("cannot read standard input: {error}"))?;
        Ok(line.trim().to_string())
    }

    /// Lets a person at a terminal answer questions, after a pipe has delivered the input of the command.
    pub(crate) fn read_answers_from_terminal(&mut self) {
        if self.interactive || !self.console.terminal || self.console.is_json() {
            return;
        }
        let Ok(terminal) = File::open(TERMINAL) else { return };

        self.stdin = Box::new(BufReader::new(terminal));
        self.interactive = true;
        self.discard_typed =
            || _ = File::open(TERMINAL).map(|terminal| tcflush(terminal, QueueSelector::IFlush));
    }

    /// Asks a question whose default is no. What the user has typed before it does not count.
    pub(crate) fn agrees(&mut self, question: &str) -> Result<bool, CommandError> {
        (self.discard_typed)();
        self.console.err(format!("{question} [y/N] "));
        self.read_yes()
    }

    /// Asks a question that a script must answer with `--yes`.
    pub(crate) fn confirm(&mut self, question: Message) -> Result<(), CommandError> {
        if !self.interactive {
            return Err(question.then("\nnothing was changed: confirm with --yes").into());
        }

        self.console.err(question.then("\nContinue? Type yes: "));
        if self.read_yes()? { Ok(()) } else { Err("nothing was changed".into()) }
    }

    /// Reads the answer to a question whose default is no.
    pub(crate) fn read_yes(&mut self) -> Result<bool, CommandError> {
        Ok(["y", "yes"].contains(&self.read_line()?.to_lowercase().as_str()))
    }

    /// Reads all of standard input. On a terminal, asks for one line, which is not shown.
    pub(crate) fn read_secret(&mut self, prompt: &str) -> Result<String, CommandError> {
        if !self.interactive {
            let mut bytes = Vec::new();
            let read = (&mut self.stdin).take(SECRET_BYTES_MAX).read_to_end(&mut bytes);
            read.map_err(|error| format!("cannot read standard input: {error}"))?;
            return Ok(text::decode(&bytes).map_err(|error| format!("standard input: {error}"))?);
        }

        let failed = |error| format!("cannot set up the terminal: {error}");
        let normal = tcgetattr(io::stdin()).map_err(failed)?;
        let mut hidden = normal.clone();
        // Ctrl-C ends the line instead of the process, which would leave the terminal without its echo.
        hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
        hidden.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
        tcsetattr(io::stdin(), OptionalActions::Now, &hidden).map_err(failed)?;

        self.console.err(prompt);
        let typed = self.stdin.fill_buf().map(<[u8]>::to_vec).unwrap_or_default();
        tcsetattr(io::stdin(), OptionalActions::Flush, &normal).map_err(failed)?;
        self.console.err("\n");
        match typed.contains(&CTRL_C) {
            true => Err("nothing was changed".into()),
            false => Ok(String::from_utf8_lossy(&typed).into_owned()),
        }
    }

    /// The client for the node that flags, environment variables and files name. Warnings about the configuration go to
    /// standard error.
    pub(crate) fn client(&mut self) -> Result<Client, CommandError> {
        let connection = self.connection()?;
        self.client_of(&connection)
    }

    /// The connection that the flags and the variables choose. This prints the warnings about its files.
    pub(crate) fn connection(&mut self) -> Result<Connection, CommandError> {
        let read = |path: &Path| std::fs::read(path);
        let resolved = config::resolve(&self.flags, &self.variables, &read)?;
        for warning in &resolved.warnings {
            self.console.warn(warning);
        }
        Ok(resolved.connection)
    }

    /// The arguments with which another `ctl` uses the same node.
    pub(crate) fn connection_arguments(&self) -> Vec<OsString> {
        let ConnectionFlags { socket, kubeconfig, server, config } = self.flags.clone();
        let flags = [
            ("--socket", socket),
            ("--kubeconfig", kubeconfig),
            ("--server", server.map(Into::into)),
            ("--config", config),
        ];
        flags.into_iter().filter_map(|(flag, value)| Some([flag.into(), value?.into()])).flatten().collect()
    }

    /// The client for this connection.
    pub(crate) fn client_of(&mut self, connection: &Connection) -> Result<Client, CommandError> {
        let options = ClientOptions {
            reason: self.reason.clone(),
            skip_tests: self.skip_tests.clone(),
            changes: self.changes,
            checks_version: self.checks_version,
        };
        let mut client = Client::new(connection, options, &self.console)?;
        client.set_session((self.ssh_connection)());
        if self.changes || self.counts_logins {
            self.describe_logins(&mut client);
        }
        if self.can_close_ssh && client.is_local() {
            // The port of the operator's own session is enough. Without one, search the processes for SSH servers.
            let ports = match client.ssh_session() {
                Some(session) => BTreeSet::from([session.local.port()]),
                None => (self.ssh_ports)(),
            };
            client.set_ssh_ports(&ports);
        }
        Ok(client)
    }

    /// Describes the operator's SSH sessions, for a command that works without a running node.
    pub(crate) fn logins(&self) -> Logins {
        let named = (self.ssh_connection)().and_then(|text| text.parse().ok());
        let login_ports = if self.counts_logins { session::login_ports() } else { BTreeSet::new() };

        let mut sessions = session::connections_to(&login_ports);
        if sessions.is_empty() {
            sessions.extend(named);
        }

        let ssh_ports = if sessions.is_empty() { Vec::from_iter((self.ssh_ports)()) } else { Vec::new() };
        Logins { sessions, ssh_ports, tun_ports: session::tun_ports(named, &login_ports) }
    }

    /// Tells the local node what it cannot see of the operator's SSH connections.
    fn describe_logins(&self, client: &mut Client) {
        if !client.is_local() {
            return;
        }

        let login_ports = if self.counts_logins { session::login_ports() } else { BTreeSet::new() };
        client.set_login_ports(&login_ports);
        client.set_tun_ports(session::tun_ports(client.ssh_session(), &login_ports));
    }
}

/// Whether the command may treat the open SSH connections of the host as the operator's, so that a lock-out check protects them.
///
/// A program such as fail2ban (`--by`) must not: the connection of a password guesser would keep it from blocking that address. The same
/// holds for a cron job that loads a list. In a container, such a job differs from an operator only by its lack of a terminal.
fn counts_logins(args: &Args) -> bool {
    match &args.command {
        Some(Command::Block(block)) => {
            let has_terminal = io::stdin().is_terminal() || io::stderr().is_terminal();
            let is_list_job = || block.list.filename.is_some() && !has_terminal && session::is_in_container();
            block.by.is_none() && !is_list_job()
        }
        Some(Command::Unblock(unblock)) => unblock.by.is_none(),
        Some(Command::Dashboard(_)) => true,
        Some(command) => command.changes() || command.replaces_rules(),
        None => false,
    }
}

fn checks_version(args: &Args) -> bool {
    !args.general.allow_version_mismatch && args.command.as_ref().is_some_and(Command::checks_version)
}
