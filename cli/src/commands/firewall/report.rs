//! `report`: asks each host for its open ports. `facts::port_rows` has the rows for people, and `facts::report` those for scripts.

use appliance_protocol::queries::exposure::ExposureRequest;
use appliance_resources::Message;
use serde_json::json;

use super::exposure::{self, Extra};
use crate::args::rules_file::{Report, ReportFormat};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::{self, report};
use crate::views::page::Page;
use crate::{facts, fleet, views};

pub(crate) async fn run(args: &Report, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let names = fleet::resolve(&client, &args.hosts).await?;
    let request = ExposureRequest { all: names.is_empty(), ..ExposureRequest::of_hosts(&names) };
    let all = exposure::ask(&client, request).await?;
    if let Some(trial) = &all.trial {
        env.console.warn(format!("the report includes the open trial {}", trial.name));
    }

    let mut page =
        if matches!(args.output, ReportFormat::Table) { env.console.screen().map(Page::new) } else { None };
    let extra = if page.is_some() { Extra::Tables } else { Extra::Words };

    let mut rows = Vec::new();
    let activity = client.progress().begin("");
    for (done, summary) in all.hosts.iter().enumerate() {
        activity.update(format_args!("asking {}, host {} of {}", summary.name, done + 1, all.hosts.len()));

        let request = ExposureRequest {
            hosts: [summary.name.clone()].into(),
            audit: true,
            ..ExposureRequest::default()
        };
        for host in exposure::ask_with(&client, request, extra).await?.hosts {
            for problem in facts::host::problems(&host) {
                env.console.warn(Message::from(format!("{}: ", host.name)).then(problem));
            }
            rows.extend(facts::report::of_host(&host, env.now));

            // An older node sends no tables, so a terminal gets the text of a pipe.
            match (&mut page, &host.access) {
                (Some(page), Some(table)) => views::report::add_host(page, &host, table, env.now.into()),
                _ => page = None,
            }
        }
    }
    drop(activity);

    match (args.output, page) {
        (ReportFormat::Table, Some(page)) => env.console.show(page),
        (ReportFormat::Table, None) => env.console.out(&report::table(&rows)),
        (ReportFormat::Csv, _) => env.console.out(&report::as_csv(&rows)),
        (ReportFormat::Json, _) => {
            env.console.out(&output::json::render(&json!({"revision": all.revision, "ports": rows})))
        }
    }
    Ok(ExitStatus::Success)
}
