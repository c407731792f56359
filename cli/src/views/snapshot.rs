//! `snapshot`: a saved file, what it contains, and what to do after a restore.

use appliance_planner::text::quoted;
use appliance_protocol::snapshot::{Restored, SnapshotSummary};
use appliance_resources::Message;
use appliance_resources::name_list::first_names;

use super::page::{INDENT, Page, Span};
use super::screen::{Mark, Screen, Tone};
use super::words::number;

/// Further hosts are only counted.
const HOSTS_MAX: usize = 20;

pub(crate) fn saved(screen: Screen, file: &str, bytes: u64) -> Page {
    let mut page = headed(screen, &format!("Saved and verified {file} ({})", size(bytes)));

    let text = "It contains all rules and the encrypted keys of the cluster, so keep it private, and on another machine.";
    page.message(INDENT, text, Tone::Faint);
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

pub(crate) fn restored(screen: Screen, restored: &Restored) -> Page {
    let Restored { node, authority, tokens, data_dir, quarantine, .. } = restored;
    let mut page =
        headed(screen, &format!("Restored the cluster in {data_dir}, with {node} as its only host"));

    let authority = match restored.has_new_authority {
        true => "new, so old credentials for remote access (kubeconfigs) no longer work",
        false => authority.as_str(),
    };
    page.fields(&[
        ("Certificate authority", authority.to_owned()),
        ("Tokens", tokens.clone()),
        ("Earlier data moved to", quarantine.clone().unwrap_or_default()),
    ]);

    let steps = [
        Message::from(format!(
            "1. Start the node of this host, with the data directory {}: ",
            quoted(data_dir)
        ))
        .shell("systemctl start appliance"),
        Message::from(
            "2. Create a token for each other host, with --restricted if that host was restricted: ",
        )
        .ctl("token create --node-name NAME"),
        Message::from(
            "3. On a new or reinstalled host, run the `join` command from step 2. On a host that still has its old installation, run `appliance reset`, then the `join` command, and then `systemctl start appliance`.",
        ),
        Message::from("4. Remove each host that will not return: ").ctl("member remove NAME --purge"),
        Message::from("5. Repeat the changes that you made after the backup. Wait a minute, and then see what is left to do: ")
            .ctl("cluster check"),
    ];
    page.separate();
    for step in steps {
        page.message(INDENT, step, Tone::Plain);
    }
    page
}

fn headed(screen: Screen, headline: &str) -> Page {
    let mut page = Page::new(screen);
    page.paragraph(0, &[page.mark(Mark::Done), Span::new(headline, Tone::Strong)]);
    page
}

fn size(bytes: u64) -> String {
    format!("{} kB", number(bytes.div_ceil(1_000)))
}
