//! Runs the `nft` program. No other code of this crate starts a process.
//!
//! Standard input is written by its own task, so that a large document cannot block while nft writes its output. Every
//! run has a time limit; after that, nft is killed. nft's messages are always in English.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::nft::netlink::Netlink;
use crate::nft::ruleset::TABLE;
use crate::nft::transaction::Operation;
use crate::nft::{NftError, json, script};

/// Loading 50,000 rules takes 3 seconds, and listing them while another process writes takes 9.
const TIME_LIMIT: Duration = Duration::from_secs(30);
/// Characters of nft's standard error that are kept for the error message.
const STDERR_MAX: usize = 2_000;
/// Bytes of nft's standard error that are stored: a character has up to four bytes.
const STDERR_BYTES: u64 = 4 * STDERR_MAX as u64;
/// Older versions process the whole ruleset for every command (docs/design/nftables.md 2).
const OLDEST: NftVersion = NftVersion(1, 0, 1);

const SIGSEGV: i32 = 11;

/// Whether a text listing is of a dormant table.
pub(crate) fn is_dormant(listing: &str) -> bool {
    let mut flags = listing.lines().filter_map(|line| line.trim_start().strip_prefix("flags "));
    flags.any(|flags| flags.contains("dormant"))
}

/// Runs nft.
#[derive(Clone, Debug)]
pub struct NftCommand {
    path: PathBuf,
}

impl NftCommand {
    /// `path` is a path, or a name to search for in `PATH`.
    pub fn new(path: &Path) -> NftCommand {
        NftCommand { path: path.to_owned() }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Commits a transaction.
    pub async fn run(&self, table: &str, transaction: &[Operation]) -> Result<(), NftError> {
        self.run_transaction(&[], table, transaction).await
    }

    /// Checks whether the kernel would accept a transaction.
    pub async fn check(&self, table: &str, transaction: &[Operation]) -> Result<(), NftError> {
        self.run_transaction(&["-c"], table, transaction).await
    }

    async fn run_transaction(
        &self,
        options: &[&str],
        table: &str,
        transaction: &[Operation],
    ) -> Result<(), NftError> {
        let (format, input): (&[&str], _) = match json::document(table, transaction) {
            Some(document) => (&["-j"], document),
            None => (&[], script::transaction(table, transaction)),
        };
        self.run_with(&[format, options, &["-f", "-"]].concat(), input).await.map(drop)
    }

    /// Lists `inet table` as JSON; `None` if it does not exist.
    pub async fn list(&self, table: &str) -> Result<Option<String>, NftError> {
        self.list_table(&["-j", "-n"], table).await
    }

    /// Lists `inet table` as text that nft can load again; `None` if it does not exist.
    pub(crate) async fn list_text(&self, table: &str) -> Result<Option<String>, NftError> {
        self.list_table(&["-s"], table).await
    }

    /// Lists `inet table` as text without set members; `None` if it does not exist.
    pub async fn list_terse(&self, table: &str) -> Result<Option<String>, NftError> {
        self.list_table(&["-t"], table).await
    }

    /// Lists all `inet` tables without the members of sets and maps. For one table, nft 1.0.6 would still download them.
    pub async fn list_all_terse(&self) -> Result<String, NftError> {
        self.output(&["-t", "list", "ruleset", "inet"]).await
    }

    /// Lists `inet table` as JSON without set members; `None` if it does not exist.
    pub async fn list_terse_json(&self, table: &str) -> Result<Option<String>, NftError> {
        self.list_table(&["-j", "-n", "-t"], table).await
    }

    async fn output(&self, arguments: &[&str]) -> Result<String, NftError> {
        Ok(String::from_utf8_lossy(&self.run_with(arguments, String::new()).await?.stdout).into_owned())
    }

    async fn list_table(&self, options: &[&str], table: &str) -> Result<Option<String>, NftError> {
        let arguments = [options, &["list", "table", "inet", table]].concat();
        match self.output(&arguments).await {
            Ok(listing) => Ok(Some(listing)),
            Err(NftError::Stale(stderr)) if stderr.contains("No such file or directory") => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Commits a script, as the boot unit does.
    pub async fn load(&self, script: String) -> Result<(), NftError> {
        self.run_with(&["-f", "-"], script).await.map(drop)
    }

    /// Whether `inet table` is dormant. Only the text listing of nft 1.0.6 has this flag, not its JSON.
    pub async fn dormant(&self, table: &str) -> Result<bool, NftError> {
        Ok(self.list_terse(table).await?.is_some_and(|listing| is_dormant(&listing)))
    }

    async fn run_with(&self, arguments: &[&str], input: String) -> Result<Output, NftError> {
        let not_started =
            |error| NftError::Unavailable(format!("cannot run {}: {error}", self.path.display()));
        let interrupted = |reason: String| NftError::Interrupted(format!("nft was interrupted: {reason}"));
        #[expect(clippy::disallowed_methods, reason = "the one place that starts a process")]
        let mut child = tokio::process::Command::new(&self.path)
            .args(arguments)
            .env("LC_ALL", "C")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(not_started)?;
        if let Some(mut stdin) = child.stdin.take() {
            // The write fails if nft ends early; then its standard error has the reason.
            tokio::spawn(async move { stdin.write_all(input.as_bytes()).await });
        }
        let output = tokio::time::timeout(TIME_LIMIT, outcome(child))
            .await
            .map_err(|_| interrupted(format!("no answer within {} seconds", TIME_LIMIT.as_secs())))?
            .map_err(|error| interrupted(error.to_string()))?;
        match output.status.code() {
            Some(0) => Ok(output),
            Some(_) => Err(refused(stderr(&output))),
            None if output.status.signal() == Some(SIGSEGV) => Err(interrupted(crash_reason())),
            None => Err(interrupted(output.status.to_string())),
        }
    }
}

/// The message for a crash of nft, with the tables that are its probable cause. nft reads the sets of all tables before it adds a rule,
/// so no command can avoid a set that a newer nft has written.
fn crash_reason() -> String {
    let mut tables =
        Netlink::open().and_then(|netlink| netlink.tables().tables_with_described_sets()).unwrap_or_default();
    // Older versions describe concatenated keys too, which our table has.
    tables.remove(&format!("inet {TABLE}"));
    match tables.is_empty() {
        true => "it crashed (SIGSEGV)".to_owned(),
        false => format!(
            "it crashed (SIGSEGV), as older versions do on a set that nft 1.1.2 or newer has written, for example in a container; see \
             table {}. Install nft 1.1.2 or newer, or name it with --nft, or delete the table of the newer version",
            Vec::from_iter(tables).join(", ")
        ),
    }
}

/// Finds out from nft's message whether an object was missing or existed already, because another process changed the
/// table.
fn refused(stderr: String) -> NftError {
    let signs = ["No such file or directory", "File exists", "Device or resource busy"];
    match signs.iter().any(|sign| stderr.contains(sign)) {
        true => NftError::Stale(stderr),
        false => NftError::Refused(stderr),
    }
}

/// Waits for the end of nft. Standard error is read completely, so that nft does not block, but only its beginning is
/// stored: nft can write one error for each of 100,000 commands.
async fn outcome(mut child: tokio::process::Child) -> io::Result<Output> {
    let (mut stdout, mut stderr) = (child.stdout.take(), child.stderr.take());
    let read_stdout = async {
        let mut bytes = Vec::new();
        if let Some(stdout) = &mut stdout {
            stdout.read_to_end(&mut bytes).await?;
        }
        Ok(bytes)
    };
    let read_stderr = async {
        let mut bytes = Vec::new();
        if let Some(stderr) = &mut stderr {
            stderr.take(STDERR_BYTES).read_to_end(&mut bytes).await?;
            tokio::io::copy(stderr, &mut tokio::io::sink()).await?;
        }
        Ok(bytes)
    };
    let (status, stdout, stderr) = tokio::try_join!(child.wait(), read_stdout, read_stderr)?;
    Ok(Output { status, stdout, stderr })
}

fn stderr(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let text = text.trim();
    match text.is_empty() {
        true => format!("({})", output.status),
        false => text.chars().take(STDERR_MAX).collect(),
    }
}

/// nft's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NftVersion(u32, u32, u32);

impl std::fmt::Display for NftVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

impl NftVersion {
    /// Parses `nftables v1.0.6 (Lester Gooch #5)`.
    fn parse(text: &str) -> Option<NftVersion> {
        let version = text.split_whitespace().find_map(|word| word.strip_prefix('v'))?;
        let mut numbers = version.split('.').map(str::parse);
        let mut next = || numbers.next().unwrap_or(Ok(0)).ok();
        Some(NftVersion(next()?, next()?, next()?))
    }
}

/// Why nft does not work on this host, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// nft does not exist.
    #[error("nft was not found at {}: install the package nftables", .0.display())]
    NotInstalled(PathBuf),
    /// It cannot run.
    #[error("cannot run {}: {error}: reinstall the package nftables", path.display())]
    NotRunnable {
        /// The program.
        path: PathBuf,
        /// The error.
        error: io::Error,
    },
    /// It is too old.
    #[error("nft is version {0}, at least {OLDEST} is needed: upgrade the package nftables")]
    TooOld(NftVersion),
    /// It was built without JSON.
    #[error("nft was built without JSON: install a build with libjansson (Debian's package nftables has it)")]
    NoJson,
    /// This process may not change nftables.
    #[error(
        "no permission to change nftables: run as root or with CAP_NET_ADMIN, in a network namespace of your own"
    )]
    NotPermitted,
    /// Any other error.
    #[error("nft does not work here: {0}: check that the kernel has nf_tables (modprobe nf_tables)")]
    Broken(String),
}

/// Checks whether nft works on this host. Runs it twice and changes nothing.
pub fn probe(nft: &Path) -> Result<NftVersion, ProbeError> {
    let version = run_blocking(nft, &["--version"], "")?;
    let text = String::from_utf8_lossy(&version.stdout).into_owned();
    let version = NftVersion::parse(&text).ok_or(ProbeError::Broken(format!("unknown version {text:?}")))?;
    if version < OLDEST {
        return Err(ProbeError::TooOld(version));
    }
    // Checking a new table needs JSON support and the privilege, and does not list existing rules.
    let document = r#"{"nftables":[{"add":{"table":{"family":"inet","name":"appliance-probe"}}}]}"#;
    let answer = run_blocking(nft, &["-j", "-c", "-f", "-"], document)?;
    if answer.status.success() { Ok(version) } else { Err(probe_error(stderr(&answer))) }
}

/// Whether the kernel would accept a script.
pub(super) fn accepts(nft: &Path, script: &str) -> bool {
    run_blocking(nft, &["-c", "-f", "-"], script)
        // A crash, which the table of another program can cause, says nothing about the script.
        .is_ok_and(|answer| answer.status.success() || answer.status.code().is_none())
}

fn probe_error(stderr: String) -> ProbeError {
    if stderr.contains("JSON support not compiled") {
        ProbeError::NoJson
    } else if stderr.contains("Operation not permitted") || stderr.contains("must be root") {
        ProbeError::NotPermitted
    } else {
        ProbeError::Broken(stderr)
    }
}

fn run_blocking(nft: &Path, arguments: &[&str], input: &str) -> Result<Output, ProbeError> {
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => ProbeError::NotInstalled(nft.to_owned()),
        _ => ProbeError::NotRunnable { path: nft.to_owned(), error },
    };
    #[expect(clippy::disallowed_methods, reason = "the one place that starts a process")]
    let mut child = std::process::Command::new(nft)
        .args(arguments)
        .env("LC_ALL", "C")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        // The pipe can hold the whole input. The write fails if nft ends early; then its standard error has the reason.
        let _ = io::Write::write_all(&mut stdin, input.as_bytes());
    }
    child.wait_with_output().map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::shell_script;

    /// Writes a shell script that runs instead of nft.
    fn script(directory: &tempfile::TempDir, body: &str) -> PathBuf {
        let path = directory.path().join("nft");
        shell_script::write(&path, body);
        path
    }

    #[test]
    fn versions_are_parsed() {
        let version = |major, minor, patch| Some(NftVersion(major, minor, patch));
        assert_eq!(NftVersion::parse("nftables v1.0.6 (Lester Gooch #5)"), version(1, 0, 6));
        assert_eq!(NftVersion::parse("nftables v1.1 (x)"), version(1, 1, 0));
        assert_eq!(NftVersion::parse("iptables"), None);
        assert_eq!(NftVersion::parse("nftables v1.x.2"), None);
    }

    #[test]
    fn probe_error_names_the_problem() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing");
        assert!(matches!(probe(&missing), Err(ProbeError::NotInstalled(path)) if path == missing));
        let old = script(&directory, "echo 'nftables v0.9.8 (E.D.S.)'");
        assert!(matches!(probe(&old), Err(ProbeError::TooOld(_))));
        let fails_with = |message: &str| {
            let body = "[ $1 = --version ] && { echo 'nftables v1.0.6 (x)'; exit 0; }\ncat >/dev/null";
            probe(&script(&directory, &format!("{body}\necho '{message}' >&2; exit 1")))
        };
        assert!(matches!(fails_with("Error: JSON support not compiled-in"), Err(ProbeError::NoJson)));
        assert!(matches!(fails_with("Error: Operation not permitted"), Err(ProbeError::NotPermitted)));
        assert!(
            matches!(fails_with("unknown error"), Err(ProbeError::Broken(stderr)) if stderr == "unknown error")
        );
    }

    #[tokio::test]
    async fn error_of_an_nft_that_ends_early_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let nft = NftCommand::new(&script(&directory, "echo 'no memory' >&2; exit 3"));
        let refused = nft.load("x".repeat(1_000_000)).await;
        assert!(matches!(refused, Err(NftError::Refused(stderr)) if stderr == "no memory"));
    }

    #[tokio::test]
    async fn long_error_output_is_cut() {
        let directory = tempfile::tempdir().unwrap();
        let nft =
            NftCommand::new(&script(&directory, "head -c 50000000 /dev/zero | tr '\\0' 'e' >&2; exit 1"));
        let refused = nft.load(String::new()).await;
        assert!(matches!(refused, Err(NftError::Refused(stderr)) if stderr == "e".repeat(STDERR_MAX)));
    }

    #[tokio::test]
    async fn killed_nft_may_have_committed() {
        let directory = tempfile::tempdir().unwrap();
        let nft = NftCommand::new(&script(&directory, "kill -9 $$"));
        let killed = nft.load(String::new()).await;
        assert!(matches!(&killed, Err(NftError::Interrupted(how)) if how.contains("SIGKILL")), "{killed:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_nft_is_killed_after_the_time_limit() {
        let directory = tempfile::tempdir().unwrap();
        let nft = NftCommand::new(&script(&directory, "exec sleep 1000"));
        let stopped = nft.load("x".repeat(1_000_000)).await;
        assert!(
            matches!(&stopped, Err(NftError::Interrupted(how)) if how.contains("30 seconds")),
            "{stopped:?}"
        );
    }
}
