//! The views of `snapshot save`, `snapshot status` and `snapshot restore`: the saved file, its contents, and the steps after a restore.

use appliance_planner::text::quoted;
use appliance_protocol::snapshot::{KeptHost, Restored, SnapshotSummary};
use appliance_resources::Message;
use appliance_resources::name_list::first_names;
use appliance_resources::text::printable;

use super::page::{INDENT, Page, Span};
use super::screen::{Mark, Screen, Tone};
use crate::facts::words::number;

/// Upper limit for the hosts that a line names. Further hosts are only counted.
const HOSTS_MAX: usize = 20;

/// What a backup needs besides the snapshot.
pub(crate) const SECOND_FILE: &str = "A complete backup also needs the file pki/seal.key from the data directory of a host that votes. \
    With it, the other hosts return after a restore without a command on any of them. Keep it in another place.";

pub(crate) fn saved(screen: Screen, file: &str, bytes: u64) -> Page {
    let mut page = headed(screen, &format!("Saved and verified {file} ({})", size(bytes)));

    let text = "It contains all rules and the encrypted keys of the cluster, so keep it private, and on another machine.";
    page.message(INDENT, text, Tone::Faint);
    page.message(INDENT, SECOND_FILE, Tone::Faint);
    page
}

pub(crate) fn contents(screen: Screen, snapshot: &SnapshotSummary) -> Page {
    let SnapshotSummary { file, date, hosts, hosts_without_endpoint, rules } = snapshot;
    let mut page = headed(screen, &format!("The file is intact ({})", size(file.bytes)));

    page.fields(&[
        ("Date", date.clone().unwrap_or_default()),
        ("Hosts", first_names(hosts, HOSTS_MAX)),
        ("Not protected", first_names(hosts_without_endpoint, HOSTS_MAX)),
        ("Rules", rules.to_string()),
        ("Last change", file.revision.to_string()),
        ("Cluster", file.cluster.clone().unwrap_or_default()),
    ]);
    page
}

/// The list of all hosts that a restore would admit. None is left out, because the operator must find the stolen ones.
pub(crate) fn kept_hosts(hosts: &[KeptHost]) -> String {
    if hosts.is_empty() {
        return "The restored cluster will admit no other host by itself.\n".to_owned();
    }

    let line = |host: &KeptHost| {
        let rights = if host.restricted { "restricted" } else { "can administer the cluster" };
        format!("  {} ({rights})\n", printable(&host.name))
    };
    format!("The restored cluster will admit these hosts:\n{}", String::from_iter(hosts.iter().map(line)))
}

pub(crate) fn restored(screen: Screen, restored: &Restored) -> Page {
    let Restored { node, authority, tokens, data_dir, quarantine, .. } = restored;
    let others = if restored.kept_hosts.is_some() { "first" } else { "only" };
    let mut page =
        headed(screen, &format!("Restored the cluster in {data_dir}, with {node} as its {others} host"));

    let authority = match restored.has_new_authority {
        true => "new, so old credentials for remote access (kubeconfigs) no longer work",
        false => authority.as_str(),
    };
    page.fields(&[
        ("Certificate authority", authority.to_owned()),
        ("Tokens", tokens.clone()),
        ("Earlier data moved to", quarantine.clone().unwrap_or_default()),
    ]);

    let start =
        Message::from(format!("Start the node of this host, with the data directory {}: ", quoted(data_dir)))
            .shell("systemctl start appliance");
    let others = if restored.kept_hosts.is_some() { steps_with_kept_members() } else { steps_with_tokens() };

    page.separate();
    for (number, step) in (1..).zip([start].into_iter().chain(others)) {
        page.message(INDENT, Message::from(format!("{number}. ")).then(step), Tone::Plain);
    }
    page
}

fn steps_with_tokens() -> Vec<Message> {
    vec![
        Message::from("Create a token for each other host, with --restricted if that host was restricted: ")
            .ctl("token create --node-name NAME"),
        Message::from(
            "On a new or reinstalled host, run the `join` command from step 2. On a host that still has its old installation, run `appliance reset`, then the `join` command, and then `systemctl start appliance`.",
        ),
        Message::from("Remove each host that will not return: ").ctl("member remove NAME --purge"),
        Message::from("Repeat the changes that you made after the backup. Wait a minute, and then see what is left to do: ")
            .ctl("cluster check"),
    ]
}

fn steps_with_kept_members() -> Vec<Message> {
    vec![
        Message::from(
            "The other hosts look for the cluster at its old address, so this machine must have it. Wait a minute for them.",
        ),
        Message::from("Repeat the changes that you made after the backup, and see what is left to do: ")
            .ctl("cluster check"),
    ]
}

fn headed(screen: Screen, headline: &str) -> Page {
    let mut page = Page::new(screen);
    page.paragraph(0, &[page.mark(Mark::Done), Span::new(headline, Tone::Strong)]);
    page
}

fn size(bytes: u64) -> String {
    format!("{} kB", number(bytes.div_ceil(1_000)))
}
