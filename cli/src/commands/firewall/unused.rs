//! `unused`: the rules without a match.

use std::collections::BTreeMap;

use appliance_resources::packet::origin::Reference;
use appliance_resources::{PolicyType, Rule, yaml};
use serde_json::{Value, json};

use super::flows::{age, warn_of_unknown};
use super::stored;
use crate::args::cluster::OutputFormat;
use crate::args::traffic::Unused;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::rule_table;
use crate::output::table::Table;
use crate::output::{self, first_names};
use crate::response::decode;

/// Hosts that a cell names.
const SILENT_HOSTS_MAX: usize = 3;

pub(crate) async fn run(args: &Unused, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (client, seconds) = (env.client()?, u32::try_from(args.since.as_secs()).unwrap_or(u32::MAX));
    let mut policies = Vec::new();
    let unknown: BTreeMap<String, String> = loop {
        let page =
            stored::query(&client, "ruleusages", json!({"unusedSeconds": seconds, "offset": policies.len()}))
                .await?;
        let listed = items(&page["policies"]);
        policies.extend_from_slice(listed);
        if listed.is_empty() || page["total"].as_u64() <= Some(policies.len() as u64) {
            break decode(&page["unknown"])?;
        }
    };
    let mut rows = Vec::new();
    for policy in &policies {
        for rule in items(&policy["rules"]).iter().filter(|rule| rule["unused"] == true) {
            rows.push(row(policy, rule)?);
        }
    }
    env.console.out(&match args.format.output {
        OutputFormat::Json => output::json::render(&json!({"policies": policies, "unknown": unknown})),
        OutputFormat::Yaml => yaml::write(&json!({"policies": policies, "unknown": unknown})),
        _ if rows.is_empty() => format!("No rule was watched for {} without a match.\n", age(seconds)),
        _ => Table::new(&["POLICY", "RULE", "PORT", "ACTION", "FROM", "LAST MATCH"], rows).render(),
    });
    warn_of_unknown(env, &unknown);
    Ok(ExitStatus::Success)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn row(policy: &Value, usage: &Value) -> Result<Vec<String>, CommandError> {
    let seconds = |field: &str| usage[field].as_u64().and_then(|seconds| seconds.try_into().ok()).map(age);
    let silent =
        first_names(items(&policy["silentHosts"]).iter().filter_map(Value::as_str), SILENT_HOSTS_MAX);
    let last = match (seconds("lastSecondsAgo"), seconds("watchedSeconds")) {
        _ if !silent.is_empty() => format!("not known, without {silent}"),
        (Some(last), _) => format!("{last} ago"),
        (None, Some(watched)) => format!("none in {watched}"),
        (None, None) => "no host has the rule".to_owned(),
    };
    let (Reference { namespace, name, .. }, rule, direction): (_, Rule, PolicyType) =
        (decode(policy)?, decode(&usage["rule"])?, decode(&usage["direction"])?);
    let name = namespace.map(|namespace| namespace + "/").unwrap_or_default() + &name;
    let number = format!("{} {}", direction.as_str().to_lowercase(), usage["number"]);
    Ok([name, number].into_iter().chain(rule_table::cells(&rule, direction)).chain([last]).collect())
}
