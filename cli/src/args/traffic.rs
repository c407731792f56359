//! The arguments and help texts of the commands that show traffic: `drops`, `flows`, `suggest`, `unused` and `dashboard`.

use std::time::Duration;

use appliance_resources::parse_net;
use clap::{Args, ValueEnum};
use ipnet::IpNet;

use super::cluster::OutputFlag;
use super::headings::MORE;
use super::port_filter::PortFilter;
use super::trial::TrialFlags;
use crate::duration;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    appliance drops\n  \
    appliance drops db1 --port 5432 --since 1h\n  \
    appliance drops --address 10.0.0.7 -w\n\n\
    Each host keeps its last hour. The rows are samples of the denied packets; the totals are exact.")]
pub(crate) struct Drops {
    #[command(flatten)]
    pub(crate) filter: FlowFlags,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    appliance flows db1\n  \
    appliance flows --verdict allow --port 5432 -o json\n\n\
    Each host keeps its last hour. A flow has all connections of one client to one port.")]
pub(crate) struct Flows {
    #[command(flatten)]
    pub(crate) filter: FlowFlags,
}

/// What `drops` and `flows` share.
#[derive(Debug, Args)]
pub(crate) struct FlowFlags {
    /// The hosts or labels that have seen the traffic [default: all]
    #[arg(value_name = "HOST")]
    pub(crate) hosts: Vec<String>,
    /// The same as HOST
    #[arg(long, value_name = "HOST", value_delimiter = ',', hide = true)]
    pub(crate) host: Vec<String>,
    /// Also list scans, broadcasts, blocked addresses and the cluster's own connections
    #[arg(long)]
    pub(crate) all: bool,
    /// How far back to look, at most 1h
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = last_hour)]
    pub(crate) since: Duration,
    /// Only flows from or to this address or network
    #[arg(long, value_name = "ADDRESS", value_parser = address)]
    pub(crate) address: Option<IpNet>,
    /// Only flows to this port: 5432, 53/udp, https or ping
    ///
    /// It can also be a protocol: vrrp, esp, ah, gre, ospf, igmp, proto/NUMBER
    #[arg(long, value_name = "PORT", value_parser = PortFilter::parse)]
    pub(crate) port: Option<PortFilter>,
    /// Only flows with this verdict: allow, deny or would-deny
    #[arg(
        long,
        value_name = "VERDICT",
        value_delimiter = ',',
        hide_possible_values = true,
        ignore_case = true
    )]
    #[arg(help_heading = MORE)]
    pub(crate) verdict: Vec<Verdict>,
    /// Only flows whose rule has this text in its name, or in that of its tier or policy in YAML
    #[arg(long, value_name = "NAME", help_heading = MORE)]
    pub(crate) policy: Option<String>,
    /// List the scans too, instead of one line for all
    #[arg(long, help_heading = MORE)]
    pub(crate) scans: bool,
    /// The number of rows, at most 2000 [default: 30; as text in a pipe, 2000]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=2_000))]
    #[arg(help_heading = MORE)]
    pub(crate) limit: Option<u16>,
    /// Go on, and print each flow again when it has new packets (also -f, --follow)
    #[arg(short = 'w', long, short_alias = 'f', alias = "follow")]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) format: OutputFlag,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Verdict {
    Allow,
    Deny,
    WouldDeny,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    appliance protect db1 db2 --label role=db --observe\n\n  \
    # A week later\n  appliance suggest --to role=db --since 7d\n  \
    appliance suggest --to role=db --since 7d --enforce\n\n\
    Scans, blocked clients and attempts without an answer get no rule. Read the rules: they also allow what should not have happened.")]
pub(crate) struct Suggest {
    /// The servers: hosts, labels (role=db), or `all` [default: this host]
    #[arg(long, value_name = "WHO")]
    pub(crate) to: Vec<String>,
    /// Only the flows that were seen within this time, at most 35d
    #[arg(long, value_name = "DURATION", default_value = "35d", value_parser = duration::parse)]
    pub(crate) since: Duration,
    /// Also rules for outgoing connections, although they are open
    #[arg(long)]
    pub(crate) out: bool,
    /// Print the rules as lines for `sync`; a pipe otherwise gets YAML
    #[arg(long, conflicts_with = "enforce")]
    pub(crate) commands: bool,
    /// Store the rules as `allow` does, and end the observation of these hosts, on trial [default: for 5m]
    #[arg(long)]
    pub(crate) enforce: bool,
    /// Do not ask, although a rule admits everybody or flows are missing
    #[arg(short = 'y', long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) trial: TrialFlags,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  appliance unused\n  appliance unused --since 7d\n\n\
    A rule is listed if no host has seen a match for this time. The time begins again when the rule changes.")]
pub(crate) struct Unused {
    /// The time without a match
    #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = duration::parse)]
    pub(crate) since: Duration,
    #[command(flatten)]
    pub(crate) format: OutputFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  appliance dashboard\n\n  \
    # On a host without a browser; then open the printed address at home\n  \
    ssh -t -L 8800:127.0.0.1:8800 root@host appliance dashboard --port 8800\n\n\
    The page has your rights. Its address contains a secret, which is valid until this command ends.")]
pub(crate) struct Dashboard {
    /// The port on 127.0.0.1 [default: a free one]
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<u16>,
    /// Do not start a browser
    #[arg(long)]
    pub(crate) no_open: bool,
}

/// Parses `--since` of `drops` and `flows`. A host keeps only the flows of its last hour.
fn last_hour(text: &str) -> Result<Duration, String> {
    let since = duration::parse(text)?;
    let is_kept = (Duration::from_secs(1)..=Duration::from_secs(3_600)).contains(&since);
    is_kept
        .then_some(since)
        .ok_or_else(|| "must be from 1s to 1h; `suggest` knows the allowed flows of the last days".to_owned())
}

fn address(text: &str) -> Result<IpNet, String> {
    parse_net(text).map(|net| net.trunc()).ok_or_else(|| {
        "must be an address or a network; for a host, write its name without --address".to_owned()
    })
}
