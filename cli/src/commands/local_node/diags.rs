//! `node diags`: collects the state of the host in one archive. It contains no keys of the cluster.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use appliance_protocol::path;
use appliance_resources::{Kind, yaml};
use time::macros::format_description;

use crate::client::api_path::{collection_path, with_query};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

/// What is collected: the text for the operator, the file, and the command.
const ITEMS: [(&str, &str, &str); 12] = [
    ("date", "date", "date"),
    ("hostname", "hostname", "uname -a"),
    ("routes (IPv4)", "ipv4_route", "ip -4 route show table all"),
    ("routes (IPv6)", "ipv6_route", "ip -6 route show table all"),
    ("interfaces (IPv4)", "ipv4_addr", "ip -4 addr"),
    ("interfaces (IPv6)", "ipv6_addr", "ip -6 addr"),
    ("nftables", "nft_ruleset", "nft -n -a list ruleset"),
    ("iptables (IPv4)", "iptables", "iptables-save -c"),
    ("iptables (IPv6)", "ip6tables", "ip6tables-save -c"),
    ("ipsets", "ipset", "ipset list"),
    ("sockets", "sockets", "ss -a -n"),
    ("journal", "journal", "journalctl -u appliance --no-pager -n 20000"),
];

pub(super) async fn run(log_dir: &Path, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let failed = |error: std::io::Error| format!("cannot collect diagnostics: {error}");
    let folder = tempfile::Builder::new().prefix("appliance-diags-").tempdir().map_err(failed)?.keep();
    env.console.out(&format!("Collecting diagnostics\nUsing temp dir: {}\n", folder.display()));
    let content = folder.join("diagnostics");
    fs::create_dir(&content).map_err(failed)?;

    let progress = env.console.progress();
    for (what, name, command) in ITEMS {
        env.console.out(&format!("Dumping {what}\n"));
        let _activity = progress.begin(command);
        let mut words = command.split(' ');
        let mut process = Command::new(words.next().unwrap_or_default());
        if let Err(error) = save(process.args(words), &content.join(name)) {
            env.console.err(format!("Failed to run command: {command}\nError: {error}\n"));
        }
    }

    env.console.out("Dumping the state of the cluster\n");
    if let Err(error) = save_cluster(&content, env).await {
        env.console.err(format!("Error: {error}\n"));
    }
    if log_dir.is_dir() {
        env.console.out("Copying log files\n");
        let mut copy = Command::new("cp");
        if let Err(error) =
            save(copy.arg("-r").arg(log_dir).arg(content.join("logs")), &content.join("copied"))
        {
            env.console.err(format!("Error: {error}\n"));
        }
    }

    let time = env.now.format(format_description!("[year][month][day]_[hour][minute][second]"));
    let archive = folder.join(format!("diags-{}.tar.gz", time.unwrap_or_default()));
    let mut tar = Command::new("tar");
    tar.arg("-czf").arg(&archive).arg("-C").arg(&folder).arg("diagnostics");
    save(&mut tar, Path::new("/dev/null"))
        .map_err(|error| format!("cannot write {}: {error}", archive.display()))?;
    fs::remove_dir_all(&content).map_err(failed)?;
    env.console.note_json(|| serde_json::json!({"file": archive.display().to_string()}));
    env.console.out(&format!("Diags saved to {}\n", archive.display()));
    Ok(ExitStatus::Success)
}

/// Saves what the local node knows about the cluster, also without a quorum.
async fn save_cluster(content: &Path, env: &mut Environment) -> Result<(), CommandError> {
    let client = env.client()?;
    let reports = with_query(&collection_path(Kind::NodeReport, None), &[("resourceVersion", Some("0"))]);
    for (name, path) in [("cluster_status", path::STATUS), ("node_reports", &reports)] {
        let text = yaml::write(&client.get(path).await?);
        fs::write(content.join(name), text).map_err(|error| format!("cannot write {name}: {error}"))?;
    }
    Ok(())
}

/// Runs a command and saves its output. Without standard input, it cannot ask questions.
fn save(command: &mut Command, path: &Path) -> Result<(), String> {
    let output = File::create(path).map_err(|error| error.to_string())?;
    command.stdin(Stdio::null()).stdout(output).stderr(Stdio::piped());
    let ended =
        command.spawn().and_then(std::process::Child::wait_with_output).map_err(|error| error.to_string())?;
    match ended.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&ended.stderr).trim().to_string()),
    }
}
