//! The arguments of the commands that only read: `get`, `describe`, `trace`, `test` and `explain`. The label selector `-l` is also here.

use std::net::SocketAddr;

use super::headings::{MORE, WAY, YAML};
use super::{Input, SHORT_L};
use crate::console::logging;
use crate::console::printout::OutputFormat;

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Get {
    /// A kind, then names
    #[arg(value_name = "KIND NAME")]
    pub(crate) words: Vec<String>,
    #[command(flatten)]
    pub(crate) input: Input,
    /// All namespaces
    #[arg(short = 'A', long, short_alias = 'a')]
    pub(crate) all_namespaces: bool,
    /// ps, wide, yaml, json, name, custom-columns=HEADING,..., go-template=TEXT or go-template-file=PATH
    #[arg(short = 'o', long, value_name = "FORMAT", default_value = "ps")]
    pub(crate) output: String,
    /// Omit uid, resourceVersion, creationTimestamp and similar fields
    #[arg(long)]
    pub(crate) export: bool,
    /// Print metadata.managedFields, which name the client that has set each field
    #[arg(long)]
    pub(crate) show_managed_fields: bool,
    /// Add a column with the labels to a table
    #[arg(long)]
    pub(crate) show_labels: bool,
    /// Print changes until interrupted
    #[arg(short = 'w', long)]
    pub(crate) watch: bool,
    /// With -w: add a first column with the event (ADDED, MODIFIED, DELETED)
    #[arg(long, requires = "watch")]
    pub(crate) output_watch_events: bool,
    #[command(flatten)]
    pub(crate) labels: LabelSelector,
    /// Only resources with these fields: metadata.name=x, spec.tier=default
    #[arg(long, value_name = "FIELDS")]
    pub(crate) field_selector: Option<String>,
    /// Sort lists by a field, for example .spec.order or .metadata.creationTimestamp
    #[arg(long, value_name = "PATH")]
    pub(crate) sort_by: Option<String>,
    /// Read the local copy of the node, which may be old; works without a quorum
    #[arg(long)]
    pub(crate) stale: bool,
    /// Show the objects as they were at a revision or time, such as 4711, 2026-12-24T18:00:00Z or 2h (two hours ago)
    #[arg(long, value_name = "REVISION", conflicts_with_all = ["watch", "stale"])]
    pub(crate) at: Option<String>,
}

/// `-l` and `--selector`. In calicoctl, `-l` is the log level of every command, so a level keeps that meaning here.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct LabelSelector {
    /// Only resources with these labels: role=web, env!=test, tier in (a,b), !legacy
    #[arg(id = SHORT_L, short = 'l', value_name = "LABELS", value_parser = parse_selector)]
    short: Option<String>,
    /// The same as -l, also for a label with the name of a log level, such as debug
    #[arg(long, value_name = "LABELS", value_parser = parse_selector)]
    selector: Option<String>,
}

impl LabelSelector {
    /// The label requirements of `-l` and `--selector`, joined by commas. A `-l` that is a log level is left out.
    pub(crate) fn requirements(&self) -> Option<String> {
        let short = self.short.as_deref().filter(|text| !logging::is_level(text));
        let given: Vec<&str> = short.into_iter().chain(self.selector.as_deref()).collect();
        (!given.is_empty()).then(|| given.join(","))
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Describe {
    /// A kind, then names
    #[arg(value_name = "KIND NAME")]
    pub(crate) words: Vec<String>,
    /// Namespace of namespaced kinds
    #[arg(short = 'n', long, value_name = "NS")]
    pub(crate) namespace: Option<String>,
    /// Read the local copy of the node, which may be old; works without a quorum
    #[arg(long)]
    pub(crate) stale: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Trace {
    /// Each is an address, a host, a label or a DNS name
    ///
    /// The server has a port or a service: db1:5432, db1:53/udp or db1:postgresql. It can also have db1:ping, db1/icmp:TYPE, or a protocol:
    /// db1/vrrp, esp, ah, gre, ospf, igmp or a number
    #[arg(value_name = "CLIENT SERVER:PORT")]
    pub(crate) ends: Vec<String>,
    /// The client, in place of the first argument
    #[arg(long, value_name = "CLIENT", help_heading = MORE)]
    pub(crate) from: Option<String>,
    /// The server, in place of the second argument
    #[arg(long, value_name = "SERVER:PORT", help_heading = MORE)]
    pub(crate) to: Option<String>,
    /// Where the packet arrives at the server or at the router [default: by its route to the client]
    #[arg(long, value_name = "NAME", help_heading = WAY)]
    pub(crate) interface: Option<String>,
    /// Where the packet leaves the client or the router
    #[arg(long, value_name = "NAME", help_heading = WAY)]
    pub(crate) out_interface: Option<String>,
    /// The host that forwards the packet, or the one that is meant if several have an address
    #[arg(long, value_name = "NODE", help_heading = WAY)]
    pub(crate) via: Option<String>,
    /// The new destination, if a host translates it
    #[arg(long, value_name = "ADDRESS:PORT", help_heading = WAY)]
    pub(crate) dnat: Option<SocketAddr>,
    /// Wait up to a minute for a real packet, and show the rules that it meets in the kernel; needs the role admin
    #[arg(long, conflicts_with_all = ["at", "filename", "interface", "out_interface"])]
    pub(crate) live: bool,
    /// With --live: trace all new connections for this time, at most 10m
    #[arg(long = "for", value_name = "DURATION", requires = "live", help_heading = MORE)]
    pub(crate) duration: Option<String>,
    /// Use the rules of an earlier change or time, such as 4711, 2026-12-24T18:00:00Z or 2h (two hours ago)
    #[arg(long, value_name = "CHANGE")]
    pub(crate) at: Option<String>,
    /// Show for each rule why it does not match
    #[arg(long, conflicts_with = "live")]
    pub(crate) rules: bool,
    /// Include the changes of the open trial
    #[arg(long, conflicts_with = "at")]
    pub(crate) trial: bool,
    /// text, wide (everything that the hosts check), json or yaml
    #[arg(short = 'o', long, value_name = "FORMAT", default_value = "text")]
    pub(crate) output: TraceFormat,
    #[command(flatten, next_help_heading = YAML)]
    pub(crate) input: Input,
}

/// The output of `trace`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum TraceFormat {
    Text,
    Wide,
    Json,
    Yaml,
}

impl From<TraceFormat> for OutputFormat {
    fn from(format: TraceFormat) -> OutputFormat {
        match format {
            TraceFormat::Text => OutputFormat::Table,
            TraceFormat::Wide => OutputFormat::Wide,
            TraceFormat::Json => OutputFormat::Json,
            TraceFormat::Yaml => OutputFormat::Yaml,
        }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Test {
    #[command(flatten)]
    pub(crate) input: Input,
    /// text or junit
    #[arg(short = 'o', long, value_name = "FORMAT", default_value = "text")]
    pub(crate) output: TestFormat,
}

/// The output of `test`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum TestFormat {
    Text,
    Junit,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Explain {
    /// A kind, or the path of a field in it
    #[arg(value_name = "KIND[.FIELD...]")]
    pub(crate) field: String,
    /// All fields below, without their descriptions
    #[arg(long)]
    pub(crate) recursive: bool,
}

/// Checks a label selector, and refuses `key==`. The API accepts that form and selects the objects in which the label is empty, which is
/// rarely meant.
fn parse_selector(text: &str) -> Result<String, String> {
    if text.split(',').any(|requirement| requirement.trim_end().ends_with("==")) {
        return Err("no value after '=='; for the empty value write 'key='".to_string());
    }
    Ok(text.to_string())
}
