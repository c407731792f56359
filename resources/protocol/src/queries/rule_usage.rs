//! A RuleUsage lists one page of the policies in their order, with the matches of each rule on all hosts.

use std::collections::{BTreeMap, BTreeSet};

use appliance_planner::rule_command::RuleCommand;
use appliance_resources::{PolicyType, Rule};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::query;

query!("RuleUsage", "ruleusages", RuleUsageRequest => RuleUsageStatus<Value>);

/// The spec of a RuleUsage.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct RuleUsageRequest {
    /// Only the policies with this text in the name, the tier, the selector, the command or the comment, or with this port.
    pub text: String,
    /// Only the policies with a rule that has not matched for this time.
    pub unused_seconds: Option<u32>,
    /// Only the staged policies.
    pub only_staged: bool,
    /// The number of policies before this page.
    pub offset: usize,
    /// The maximum number of policies on this page.
    pub limit: Option<usize>,
}

/// The status of a RuleUsage. A client that passes the policies on reads them as JSON, to keep the fields of a newer node.
#[derive(Serialize, Deserialize)]
pub struct RuleUsageStatus<Policy = PolicyUsage> {
    /// The policies of this page.
    pub policies: Vec<Policy>,
    /// The number of policies on all pages.
    pub total: usize,
    /// The number of staged policies.
    pub staged: usize,
    /// All Tier objects.
    pub tiers: Vec<Value>,
    /// The hosts whose matches are missing, each with the cause.
    pub unknown: BTreeMap<String, String>,
}

/// One policy.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyUsage {
    /// Its kind.
    pub kind: String,
    /// Its namespace.
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
    /// Its tier.
    pub tier: String,
    /// Its order in the tier.
    pub order: Option<f64>,
    /// Its selector.
    pub selector: String,
    /// The revision of its last change.
    pub revision: Option<u64>,
    /// The selector as a command has it.
    pub selector_text: String,
    /// The command that has written it.
    pub command: Option<String>,
    /// When its last rule ends. `None` if one has no end.
    pub expires: Option<String>,
    /// The author of its last change.
    pub author: Option<String>,
    /// The number of the endpoints that it selects.
    pub endpoints: usize,
    /// The number of their hosts.
    pub hosts: usize,
    /// Those of them whose matches are missing.
    pub silent_hosts: BTreeSet<String>,
    /// Its incoming rules, and then the outgoing ones.
    pub rules: Vec<RuleMatches>,
    /// The command as data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command_spec: Option<RuleCommand>,
    /// Whether the open trial changes it, so that the node refuses other changes of it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_on_trial: bool,
}

/// One rule, with its matches on all hosts.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RuleMatches {
    /// The list of the policy that has it.
    pub direction: PolicyType,
    /// Its position in that list. The first one is 1.
    pub number: usize,
    /// The rule as it is stored.
    pub rule: Rule,
    /// Whether it has had no match for the requested time, or no host has it.
    pub unused: bool,
    /// The rule as one line of text.
    pub text: String,
    /// The packets that have matched. `None` if no host has the rule.
    pub packets: Option<u64>,
    /// The age of its last match.
    pub last_seconds_ago: Option<u32>,
    /// The shortest time for which a host has watched it. `None` if no host has the rule.
    pub watched_seconds: Option<u32>,
}
