//! `report`: asks each host for its open ports. `facts::report` has the rows.

use appliance_resources::Message;
use serde_json::json;

use super::status;
use crate::args::rules_file::{Report, ReportFormat};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::{self, report};
use crate::{facts, fleet, views};

pub(crate) async fn run(args: &Report, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let names = fleet::resolve(&client, &args.hosts).await?;
    let all = status::ask(&client, json!({"hosts": names, "all": names.is_empty()})).await?;
    if let Some(trial) = &all.trial {
        env.console.warn(format!("the report includes the open trial {}", trial.name));
    }

    let mut rows = Vec::new();
    let activity = client.progress().begin("");
    for (done, summary) in all.hosts.iter().enumerate() {
        activity.update(format_args!("asking {}, host {} of {}", summary.name, done + 1, all.hosts.len()));

        for host in status::ask(&client, json!({"hosts": [summary.name], "audit": true})).await?.hosts {
            for problem in facts::host::problems(&host) {
                env.console.warn(Message::from(format!("{}: ", host.name)).then(problem));
            }
            rows.extend(facts::report::of_host(&host, env.now));
        }
    }
    drop(activity);

    match (args.output, env.console.screen()) {
        (ReportFormat::Table, Some(screen)) => {
            env.console.show(views::report::render(screen, &rows, env.now.into()))
        }
        (ReportFormat::Table, None) => env.console.out(&report::table(&rows)),
        (ReportFormat::Csv, _) => env.console.out(&report::as_csv(&rows)),
        (ReportFormat::Json, _) => {
            env.console.out(&output::json::render(&json!({"revision": all.revision, "ports": rows})))
        }
    }
    Ok(ExitStatus::Success)
}
