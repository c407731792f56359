//! `report`: lists the open ports of all hosts or of the named ones, for an audit, as a table, CSV or JSON. It asks the hosts one at a
//! time. `facts::port_rows` builds the rows for people, and `facts::report` those for scripts.

use appliance_protocol::queries::exposure::ExposureRequest;
use appliance_resources::Message;
use serde_json::json;

use super::exposure::{self, Extra};
use crate::args::rules_file::{Report, ReportFormat};
use crate::console::printout::{OutputFormat, Printout};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::report;
use crate::{facts, fleet, views};

pub(crate) async fn run(args: &Report, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let names = fleet::resolve(&client, &args.hosts).await?;
    let request = ExposureRequest { all: names.is_empty(), ..ExposureRequest::of_hosts(&names) };
    let all = exposure::ask(&client, request).await?;
    if let Some(trial) = &all.trial {
        env.console.warn(format!("the report includes the open trial {}", trial.name));
    }

    let format = if args.output == ReportFormat::Json { OutputFormat::Json } else { OutputFormat::Table };
    let is_view = args.output == ReportFormat::Table && env.console.will_show_view(format);
    let extra = if is_view { Extra::Tables } else { Extra::Words };

    let mut viewed = Vec::new();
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
            viewed.extend(is_view.then_some(host));
        }
    }
    drop(activity);

    // An older node sends no tables, so a terminal gets the text of a pipe.
    let has_view = is_view && viewed.iter().all(|host| host.access.is_some());

    let printout = Printout::in_format(format)
        .data(|| json!({"revision": all.revision, "ports": rows}))
        .for_pipe(
            || if args.output == ReportFormat::Csv { report::as_csv(&rows) } else { report::table(&rows) },
        )
        .for_terminal(|screen| views::report::render(screen, &viewed, env.now.into()))
        .without_view_if(!has_view);
    env.console.print(printout);
    Ok(ExitStatus::Success)
}
