//! `report`: lists the open ports of all hosts or of the named ones, for an audit, as a table, CSV or JSON.
//! `facts::port_rows` builds the rows of the table, and `facts::report` those of the data.

use std::collections::BTreeSet;

use appliance_analysis::exposure::HostExposure;
use appliance_protocol::queries::exposure::{ExposureFlags, ExposureRequest};
use appliance_resources::Message;
use serde_json::json;

use super::exposure;
use crate::args::rules_file::{Report, ReportFormat};
use crate::client::Client;
use crate::console::printout::OutputFormat;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::report::Row;
use crate::output::csv;
use crate::{facts, fleet, views};

/// Upper limit for the hosts of one request, because the node holds the answers of all of them in memory.
const HOSTS_AT_ONCE_MAX: usize = 500;

const CSV_HEADINGS: [&str; 10] =
    ["host", "port", "source", "comment", "person", "date", "last use", "reason", "author", "rule"];

pub(crate) async fn run(args: &Report, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let names = fleet::resolve(&client, &args.hosts).await?;
    let request = ExposureRequest { all: names.is_empty(), ..ExposureRequest::of_hosts(&names) };
    let all = exposure::ask(&client, request).await?;
    if let Some(trial) = &all.trial {
        env.console.warn(format!("the report includes the open trial {}", trial.name));
    }

    let format = if args.output == ReportFormat::Json { OutputFormat::Json } else { OutputFormat::Table };
    let is_view = args.output == ReportFormat::Table && !env.console.is_json();

    let mut viewed = Vec::new();
    let mut rows = Vec::new();
    let mut audit = Audit::new(all.hosts.iter().map(|host| host.name.clone()).collect(), is_view);
    let activity = client.progress().begin("");
    while !audit.remaining.is_empty() {
        let done = all.hosts.len() - audit.remaining.len();
        activity.update(format_args!("asking the hosts, {done} of {} are done", all.hosts.len()));

        for host in audit.next_hosts(&client).await? {
            for problem in facts::host::problems(&host) {
                env.console.warn(Message::from(format!("{}: ", host.name)).then(problem));
            }
            rows.extend(facts::report::of_host(&host, env.now));
            viewed.extend(is_view.then_some(host));
        }
    }
    drop(activity);

    if args.output == ReportFormat::Csv && !env.console.is_json() {
        env.console.out(&csv::render(&CSV_HEADINGS, rows.iter().map(fields)));
    } else {
        let clock = env.clock();
        let data = || json!({"revision": all.revision, "ports": rows});
        env.console.print(format, data, |screen| views::report::render(screen, &viewed, clock));
    }
    Ok(ExitStatus::Success)
}

fn fields(row: &Row) -> Vec<&str> {
    let Row { host, port, source, comment, person, date, last_use, reason, author, rule, .. } = row;
    [host, port, source, comment, person, date, last_use, reason, author, rule].map(String::as_str).into()
}

/// Fetches the rules of many hosts. Each request makes the node ask all hosts and read all members, so it names as many hosts as possible.
struct Audit {
    remaining: BTreeSet<String>,
    /// How many hosts the next request names.
    at_once: usize,
    /// Whether each host needs the table of who can reach which port.
    has_tables: bool,
}

impl Audit {
    fn new(hosts: BTreeSet<String>, has_tables: bool) -> Audit {
        Audit { at_once: hosts.len(), remaining: hosts, has_tables }
    }

    /// Sends one request, and returns the hosts that the response describes fully.
    async fn next_hosts(&mut self, client: &Client) -> Result<Vec<HostExposure>, CommandError> {
        let count = self.at_once.min(HOSTS_AT_ONCE_MAX);
        let hosts = BTreeSet::from_iter(self.remaining.iter().take(count).cloned());
        let flags =
            ExposureFlags { full: hosts.len() > 1, access: self.has_tables, ..ExposureFlags::default() };

        let request = ExposureRequest { hosts, audit: true, flags, ..ExposureRequest::default() };
        let status = exposure::ask(client, request).await?;

        // Each response has the first host, so the loop of the caller ends.
        self.remaining.pop_first();
        for host in &status.hosts {
            self.remaining.remove(&host.name);
        }
        self.at_once = 2 * status.hosts.len().max(1);
        Ok(status.hosts)
    }
}
