//! `suggest`: proposes the rules that allow the traffic that some hosts have seen. It prints them as YAML, as commands or as a table. With
//! `--enforce`, it starts a trial with them.

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_analysis::traffic::SuggestedRule;
use appliance_planner::as_command;
use appliance_planner::peers::Peers;
use appliance_planner::plan::ObjectPlan;
use appliance_planner::rule_command::RuleCommand;
use appliance_planner::suggested_policy;
use appliance_planner::text::{quoted_words, slug};
use appliance_protocol::queries::traffic::{Suggestion, SuggestionFlags, SuggestionRequest};
use appliance_resources::expiry::Time;
use appliance_resources::protection::short_hash;
use appliance_resources::rule_text::RuleText;
use appliance_resources::{
    AnyResource, GlobalNetworkPolicy, Kind, Message, ObjectMeta, PolicySpec, PolicyType, Port, yaml,
};
use serde_json::{Value, json};

use super::flows::warn_of_unknown;
use super::random_ports::{self, HostPort};
use super::remote_source::RemoteSource;
use crate::args::traffic::Suggest;
use crate::args::trial::TrialFlags;
use crate::commands::stored;
use crate::commands::trial::start;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::clock::Clock;
use crate::facts::words::{duration, number};
use crate::output::{first_names, printable};
use crate::views::page::{INDENT, Page};
use crate::views::screen::{Screen, Tone};
use crate::views::table::{cell, plain};
use crate::write::change::Change;
use crate::write::gate::{self, Objects};

/// The default duration of the trial, in which the operator checks that the services still work.
const TRIAL: Duration = Duration::from_secs(300);

/// Upper limit for the hosts that the heading names.
const COMMENT_HOSTS_MAX: usize = 10;

pub(crate) async fn run(args: &Suggest, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let mut to = Peers::parse("--to", &args.to)?;
    let client = env.client()?;
    if args.trial.confirm.is_some() && !args.enforce {
        return Err("--confirm needs --enforce".into());
    }
    if args.to.is_empty() {
        // The client learns the name of the node from any response, and this one is short.
        stored::list(&client, Kind::Tier).await?;
        to = Peers::host(stored::this_host(&client, "name the hosts with --to")?);
    }

    let selector = RemoteSource::calculate(&client, |source| to.host_selector(source)).await?;
    let selector = selector.ok_or("--to takes hosts, labels such as role=db, or `all`")?;
    let request = SuggestionRequest {
        selector: selector.clone(),
        seconds: u32::try_from(args.since.as_secs()).unwrap_or(u32::MAX),
        outgoing: args.out,
        flags: SuggestionFlags { names: true, interfaces: true },
    };
    let suggestion = stored::query(&client, &request).await?;
    warn_of_unknown(env, &suggestion.unknown);
    let lacks_data = suggestion.hosts.is_empty() || (args.enforce && !suggestion.unknown.is_empty());
    if lacks_data {
        return Err(
            "there is no suggestion without the data of these hosts; repeat the command when they answer"
                .into(),
        );
    }

    random_ports::warn(&mut env.console, &client, incoming_ports(&suggestion)).await;

    let policy = policy(&to.values().concat(), &selector, &suggestion);
    env.console.note_json(|| data(&to, &suggestion, &policy));

    if args.commands {
        env.console.out(&(head(&suggestion) + &as_commands(&to, &suggestion)?));
        return Ok(ExitStatus::Success);
    }
    // A pipe gets a manifest, which is data for `apply`.
    if !args.enforce && env.console.screen().is_plain {
        env.console.out(&(head(&suggestion) + &as_manifest(&policy, &suggestion)));
        return Ok(ExitStatus::Success);
    }

    let mut page = view(env.console.screen(), &to, &suggestion, env.clock());
    if !args.enforce {
        let words = env.words.iter().skip(1).skip_while(|word| *word == "ctl").map(String::as_str);
        let advice =
            Message::from("Read them, because they also allow what should not have happened. To try them: ")
                .ctl(quoted_words(words.chain(["--enforce"])));

        page.message(INDENT, advice, Tone::Plain);
        env.console.show(page);
        return Ok(ExitStatus::Success);
    }

    let now = Time::from(env.now);
    let plan =
        RemoteSource::calculate(&client, |source| suggested_policy::enforce(source, &to, &policy, now))
            .await?;
    env.console.show(page);
    enforce(args, env, &suggestion, &plan).await
}

/// The single ports that the suggestion opens, on each of its hosts.
fn incoming_ports(suggestion: &Suggestion) -> BTreeSet<HostPort> {
    let mut ports = BTreeSet::new();
    for SuggestedRule { rule, .. } in &suggestion.ingress {
        for port in &rule.destination.ports {
            if let (Some(protocol), Port::Range { min, max }) = (rule.protocol, port)
                && min == max
            {
                ports.extend(suggestion.hosts.keys().map(|host| (host.clone(), protocol.number(), *min)));
            }
        }
    }
    ports
}

/// Tries the rules, after a question if their notes need a review.
async fn enforce(
    args: &Suggest,
    env: &mut Environment,
    suggestion: &Suggestion,
    plan: &ObjectPlan,
) -> Result<ExitStatus, CommandError> {
    for warning in &plan.warnings {
        env.console.warn(warning.text());
    }

    if suggestion.needs_review && !args.yes {
        if env.interactive {
            env.console.err("Read the notes above. Continue? [y/N] ");
        }
        super::protect::read_consent(env)?;
    }

    let usual = TrialFlags { confirm: Some(TRIAL), detach: !env.interactive, ..TrialFlags::default() };
    let flags = if args.trial.confirm.is_some() { &args.trial } else { &usual };
    let (client, changes) = (start::checked_client(env, flags)?, Change::of_plan(plan));
    let examined = gate::examine(env, &client, Objects::Planned(&changes)).await?;
    start::run_with(env, client, flags, flags.confirm.unwrap_or(TRIAL), &examined, &changes).await
}

/// One policy with all suggested rules. Its name is derived from `hosts`, the value of `--to`.
fn policy(hosts: &str, selector: &str, suggestion: &Suggestion) -> GlobalNetworkPolicy {
    let rules = |rules: &[SuggestedRule]| rules.iter().map(|suggested| suggested.rule.clone()).collect();
    let mut types = vec![PolicyType::Ingress];
    if suggestion.egress.is_some() {
        types.push(PolicyType::Egress);
    }
    let spec = PolicySpec {
        selector: selector.to_owned(),
        types,
        ingress: rules(&suggestion.ingress),
        egress: rules(suggestion.egress.as_deref().unwrap_or_default()),
        ..PolicySpec::default()
    };
    // Add a hash if the slug loses characters, so that two different values of `--to` never share a name.
    let name = if slug(hosts) == hosts.replace('=', "-") {
        slug(hosts)
    } else {
        format!("{}-{}", slug(hosts), short_hash(hosts))
    };
    GlobalNetworkPolicy { metadata: ObjectMeta::named(format!("suggested-{name}")), spec }
}

/// The fields of `--json`.
fn data(hosts: &Peers, suggestion: &Suggestion, policy: &GlobalNetworkPolicy) -> Value {
    let rule = |(SuggestedRule { rule, connections, last_seconds_ago, .. }, direction): (
        &SuggestedRule,
        _,
    )| {
        let command =
            as_command::of_rule(rule, direction, hosts).map(|spec| RuleCommand::Allow(spec).to_string());
        json!({"command": command, "direction": direction, "rule": rule, "connections": connections, "lastSecondsAgo": last_seconds_ago})
    };

    json!({
        "rules": Vec::from_iter(rules(suggestion).map(rule)),
        "policy": AnyResource::from(policy.clone()).to_value(),
        "hosts": suggestion.hosts,
        "unknown": suggestion.unknown,
        "notes": suggestion.notes,
    })
}

fn view(screen: Screen, hosts: &Peers, suggestion: &Suggestion, clock: Clock) -> Page {
    let mut page = Page::new(screen);
    let times = suggestion
        .hosts
        .iter()
        .map(|(host, seconds)| format!("{host} in the last {}", duration((*seconds).into())));
    page.message(
        0,
        format!("These rules allow what was answered by {}:", first_names(times, COMMENT_HOSTS_MAX)),
        Tone::Strong,
    );

    let mut rows = Vec::new();
    for (suggested, direction) in rules(suggestion) {
        let rule = match as_command::of_rule(&suggested.rule, direction, hosts) {
            Some(spec) => cell(RuleCommand::Allow(spec).to_string(), Tone::Command),
            None => plain(RuleText::of(&suggested.rule).to_string()),
        };
        rows.push(vec![
            plain(number(suggested.connections)),
            plain(clock.ago(suggested.last_seconds_ago)),
            rule,
        ]);
    }
    page.separate();
    if rows.is_empty() {
        page.message(INDENT, "No connection needs a rule.", Tone::Plain);
    } else {
        page.table(&["CONNECTIONS", "LAST", "RULE"], &rows);
    }

    page.separate();
    for note in Message::all_received(&suggestion.note_parts, &suggestion.notes) {
        page.message(INDENT, Message::from("Note: ").then(note), Tone::Warning);
    }
    page
}

/// The incoming rules, and then the outgoing ones.
fn rules(suggestion: &Suggestion) -> impl Iterator<Item = (&SuggestedRule, PolicyType)> {
    let incoming = suggestion.ingress.iter().map(|rule| (rule, PolicyType::Ingress));
    let outgoing = suggestion.egress.iter().flatten().map(|rule| (rule, PolicyType::Egress));
    incoming.chain(outgoing)
}

/// The comments before the rules.
fn head(suggestion: &Suggestion) -> String {
    let hosts = suggestion
        .hosts
        .iter()
        .map(|(host, seconds)| format!("{host} in the last {}", duration((*seconds).into())));
    let mut text = format!("# What was answered by {}.\n", first_names(hosts, COMMENT_HOSTS_MAX));
    text.extend(suggestion.notes.iter().map(|note| format!("# Note: {}\n", printable(note))));
    text
}

/// The comment before a rule.
fn comment(SuggestedRule { connections, last_seconds_ago, .. }: &SuggestedRule) -> String {
    let plural = if *connections == 1 { "" } else { "s" };
    format!("# {connections} connection{plural}, the last {} ago\n", duration((*last_seconds_ago).into()))
}

/// The lines for a rules file.
fn as_commands(hosts: &Peers, suggestion: &Suggestion) -> Result<String, String> {
    let mut text = String::new();
    for (suggested, direction) in rules(suggestion) {
        let spec = as_command::of_rule(&suggested.rule, direction, hosts).ok_or_else(|| {
            format!("no command means `{}`; omit --commands to get YAML", RuleText::of(&suggested.rule))
        })?;
        text += &format!("{}{}\n", comment(suggested), RuleCommand::Allow(spec));
    }
    Ok(text)
}

/// The manifest of a policy with the rules of the suggestion, with the data of each rule before it.
fn as_manifest(policy: &GlobalNetworkPolicy, suggestion: &Suggestion) -> String {
    let mut without_rules = policy.clone();
    without_rules.spec.ingress.clear();
    without_rules.spec.egress.clear();
    let mut text = yaml::write(&AnyResource::from(without_rules).to_value());

    for (direction, rules) in
        [("ingress", &suggestion.ingress[..]), ("egress", suggestion.egress.as_deref().unwrap_or_default())]
    {
        if !rules.is_empty() {
            text += &format!("  {direction}:\n");
        }
        for suggested in rules {
            text += &format!("  {}", comment(suggested));
            text.extend(yaml::write(&json!([suggested.rule])).lines().map(|line| format!("  {line}\n")));
        }
    }
    text
}
