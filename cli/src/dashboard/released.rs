//! Compatibility of the web page with a node of version 0.5.0. Such a node describes a rule only by its command line, but the buttons of
//! the page need the rule as data. So this file parses the command, and adds the field that a current node sends.

use appliance_planner::rule_command::RuleCommand;
use clap::CommandFactory;
use serde_json::{Value, json};

use crate::args::rules_file::FileCommand;
use crate::commands::firewall::instead_of;
use crate::services::Services;

/// Completes the status of a RuleUsage or a Traffic.
pub(super) fn add_rules(status: &mut Value) {
    let mut parser = None;
    let mut parse = |text: &str| {
        let (parser, services) =
            parser.get_or_insert_with(|| (FileCommand::command(), Services::of_rules_file()));
        instead_of::parse(text, parser, services).ok()
    };

    for policy in items_without(status, "policies", "commandSpec") {
        if let Some(rule) = policy["command"].as_str().and_then(&mut parse) {
            policy["commandSpec"] = json!(rule);
        }
    }
    for flow in items_without(status, "flows", "advice") {
        if let Some(command) =
            flow["remedy"].as_str().and_then(|remedy| remedy.strip_prefix("appliance ctl "))
            && let Some(RuleCommand::Allow(rule)) = parse(command)
            && !rule.remove
        {
            flow["advice"] = json!({"command": command, "rule": rule});
        }
    }
}

fn items_without<'a>(
    status: &'a mut Value,
    list: &str,
    field: &'a str,
) -> impl Iterator<Item = &'a mut Value> {
    let items = status.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
    items.filter(move |item| item[field].is_null())
}

#[test]
fn commands_of_an_older_node_become_data() {
    let mut status = json!({
        "policies": [{"command": "deny 25/tcp --to all --reject --comment 'a --comment b'"}, {"command": null}],
        "flows": [{"remedy": "appliance ctl allow 80/tcp --to web1"}, {"remedy": "appliance ctl allow 80/tcp --remove"}],
    });
    add_rules(&mut status);

    let deny = json!({"ports": ["25/tcp"], "to": ["all"], "reject": true, "comment": "a --comment b"});
    assert_eq!(status["policies"][0]["commandSpec"]["deny"], deny);
    assert_eq!(status["policies"][1], json!({"command": null}));
    assert_eq!(status["flows"][0]["advice"]["rule"], json!({"ports": ["80/tcp"], "to": ["web1"]}));
    assert!(status["flows"][1]["advice"].is_null());
}
