//! `unused`: lists the rules that no packet has matched during the time of `--since`, so that an operator can remove them.

use appliance_analysis::words;
use appliance_protocol::queries::rule_usage::{PolicyUsage, RuleMatches, RuleUsageRequest};
use appliance_resources::packet::origin::Reference;
use serde_json::json;

use super::flows::warn_of_unknown;
use crate::args::traffic::Unused;
use crate::commands::stored;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::clock::Clock;
use crate::facts::rule_cells::cells;
use crate::facts::words::duration;
use crate::output::first_names;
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

    let clock = env.clock();
    env.console.print(
        args.format.output,
        || json!({"policies": received, "unknown": unknown}),
        |screen| view(screen, &unused, seconds, clock),
    );

    warn_of_unknown(env, &unknown);
    Ok(ExitStatus::Success)
}

fn view(screen: Screen, unused: &[(&PolicyUsage, &RuleMatches)], seconds: u32, clock: Clock) -> Page {
    if unused.is_empty() {
        let time = duration(seconds.into());
        return Page::of_prose(screen, format!("No rule was watched for {time} without a match.\n"));
    }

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
        rows.push(vec![plain(port), plain(last_match(policy, matches, clock)), rule]);
    }
    rows.dedup();

    let mut page = Page::new(screen);
    page.table(&["PORT", "LAST MATCH", "RULE"], &rows);
    page
}

fn last_match(policy: &PolicyUsage, matches: &RuleMatches, clock: Clock) -> String {
    let silent = first_names(&policy.silent_hosts, SILENT_HOSTS_MAX);
    match (matches.last_seconds_ago, matches.watched_seconds) {
        _ if !silent.is_empty() => format!("not known, without {silent}"),
        (Some(last), _) => clock.ago(last),
        (None, Some(watched)) => format!("none in {}", duration(watched.into())),
        (None, None) => "no host has the rule".to_owned(),
    }
}
