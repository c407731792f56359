//! `unused`: lists the rules that no packet has matched during the time of `--since`, so that an operator can remove them.

use appliance_analysis::words;
use appliance_protocol::queries::rule_usage::{PolicyUsage, RuleMatches, RuleUsageRequest};
use appliance_resources::packet::origin::Reference;
use serde_json::json;

use super::flows::warn_of_unknown;
use crate::args::traffic::Unused;
use crate::commands::stored;
use crate::console::printout::Printout;
use crate::duration::age;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::rule_cells::cells;
use crate::output::first_names;
use crate::output::table::Table;
use crate::response::decode;
use crate::views::page::Page;
use crate::views::screen::{Screen, Tone};
use crate::views::table::{cell, plain};

/// Upper limit for the unresponsive hosts that the column LAST MATCH names.
const SILENT_HOSTS_MAX: usize = 3;

pub(crate) async fn run(args: &Unused, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let seconds = u32::try_from(args.since.as_secs()).unwrap_or(u32::MAX);

    // Read all pages. `unknown` has the hosts without data, each with the reason.
    let mut received = Vec::new();
    let unknown = loop {
        let request = RuleUsageRequest {
            unused_seconds: Some(seconds),
            offset: received.len(),
            ..RuleUsageRequest::default()
        };
        let page = stored::query(&client, &request).await?;
        received.extend_from_slice(&page.policies);
        if page.policies.is_empty() || page.total <= received.len() {
            break page.unknown;
        }
    };

    let policies: Vec<PolicyUsage> = received.iter().map(decode).collect::<Result<_, _>>()?;
    let mut unused = Vec::new();
    for policy in &policies {
        unused.extend(policy.rules.iter().filter(|rule| rule.unused).map(|rule| (policy, rule)));
    }

    let text = || {
        if unused.is_empty() {
            return format!("No rule was watched for {} without a match.\n", age(seconds));
        }

        let rows = unused.iter().map(|(policy, rule)| row(policy, rule)).collect();
        Table::new(&["POLICY", "RULE", "PORT", "ACTION", "FROM", "LAST MATCH"], rows).render()
    };
    let printout = Printout::in_format(args.format.output)
        .data(|| json!({"policies": received, "unknown": unknown}))
        .for_pipe(text)
        .for_terminal(|screen| view(screen, &unused))
        .without_view_if(unused.is_empty());
    env.console.print(printout);

    warn_of_unknown(env, &unknown);
    Ok(ExitStatus::Success)
}

fn view(screen: Screen, unused: &[(&PolicyUsage, &RuleMatches)]) -> Page {
    let mut rows = Vec::new();
    for (policy, matches) in unused {
        let [port, action, peers] = cells(&matches.rule, matches.direction);
        let PolicyUsage { kind, namespace, name, command, command_spec, .. } = policy;
        let reference = Reference { kind: kind.clone(), namespace: namespace.clone(), name: name.clone() };

        let rule = match (command_spec, command) {
            (Some(spec), _) => cell(spec.without_comment().to_string(), Tone::Command),
            (None, Some(text)) => cell(text, Tone::Command),
            (None, None) => plain(format!("{}: {action} {port}, {peers}", words::rule(&reference, None))),
        };
        rows.push(vec![plain(port), plain(last_match(policy, matches)), rule]);
    }
    rows.dedup();

    let mut page = Page::new(screen);
    page.table(&["PORT", "LAST MATCH", "RULE"], &rows);
    page
}

/// The cells in a pipe.
fn row(policy: &PolicyUsage, matches: &RuleMatches) -> Vec<String> {
    let namespace = policy.namespace.as_ref().map(|name| format!("{name}/")).unwrap_or_default();
    let number = format!("{} {}", matches.direction.as_str().to_lowercase(), matches.number);
    let [port, action, peers] = cells(&matches.rule, matches.direction);

    vec![namespace + &policy.name, number, port, action, peers, last_match(policy, matches)]
}

fn last_match(policy: &PolicyUsage, matches: &RuleMatches) -> String {
    let silent = first_names(&policy.silent_hosts, SILENT_HOSTS_MAX);
    match (matches.last_seconds_ago, matches.watched_seconds) {
        _ if !silent.is_empty() => format!("not known, without {silent}"),
        (Some(last), _) => format!("{} ago", age(last)),
        (None, Some(watched)) => format!("none in {}", age(watched)),
        (None, None) => "no host has the rule".to_owned(),
    }
}
