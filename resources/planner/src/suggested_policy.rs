//! `suggest --enforce`: stores a suggested policy as the rules of `allow`, and ends the observation of its hosts.
//!
//! `--remove`, `export` and `sync` work only with the rules of commands. So each suggested rule becomes an `allow` if possible, and only
//! the remaining rules are stored as a policy.

use appliance_resources::blocks::LIST;
use appliance_resources::command::{CommandSpec, WarningReason};
use appliance_resources::expiry::Time;
use appliance_resources::kinds::trial::OBJECTS_MAX;
use appliance_resources::protection::{end_observation, observes_outgoing};
use appliance_resources::{
    AnyResource, EntityRule, GlobalNetworkPolicy, Kind, PolicySpec, PolicyType, Rule, Selector,
};

use crate::as_command;
use crate::facts::Facts;
use crate::peers::{Peers, Resolved};
use crate::plan::ObjectPlan;
use crate::request::{Defaults, Request};
use crate::source::{PlanError, Source, as_endpoint};

/// Writes suggested rules as `allow` does.
struct RuleWriter<'a> {
    source: &'a dyn Source,
    hosts: &'a Peers,
    now: Time,
}

/// Plans the change that enforces a suggested policy, for one trial. The selector of `suggested` is that of the `hosts`.
pub fn enforce(
    source: &dyn Source,
    hosts: &Peers,
    suggested: &GlobalNetworkPolicy,
    now: Time,
) -> Result<ObjectPlan, PlanError> {
    let endpoints = selected_endpoints(source, &suggested.spec)?;

    let writer = RuleWriter { source, hosts, now };
    let mut plan = ObjectPlan::default();
    let mut rest = suggested.clone();
    rest.spec.ingress = writer.write_all(&suggested.spec.ingress, PolicyType::Ingress, &mut plan)?;
    rest.spec.egress = writer.write_all(&suggested.spec.egress, PolicyType::Egress, &mut plan)?;

    // The trial also needs room for the endpoints and the policy.
    if plan.is_change() && plan.changes().count() + endpoints.len() >= OBJECTS_MAX {
        plan = ObjectPlan::default();
        rest = suggested.clone();
        let message = format!(
            "a trial has room for only {OBJECTS_MAX} objects, so these rules become one policy, which `export` and `sync` do not \
                 cover; `suggest --commands` prints them as lines for a rules file"
        );
        plan.warn(WarningReason::Other, message);
    }

    // At an endpoint of the user, the policy also closes a direction without any rule, which a profile would leave open.
    let are_all_protected = endpoints.iter().filter_map(as_endpoint).all(|endpoint| endpoint.is_protected());
    let has_rules = !rest.spec.ingress.is_empty() || !rest.spec.egress.is_empty();
    let is_needed = has_rules || !are_all_protected;
    replace_earlier(source, &rest, is_needed, &mut plan)?;

    for endpoint in &endpoints {
        let mut enforced = endpoint.clone();
        end_observation(&mut enforced.meta_mut().labels);
        plan.put(enforced, Some(endpoint));
    }
    Ok(plan)
}

impl RuleWriter<'_> {
    /// Returns the rules that no command expresses.
    fn write_all(
        &self,
        rules: &[Rule],
        direction: PolicyType,
        plan: &mut ObjectPlan,
    ) -> Result<Vec<Rule>, PlanError> {
        let mut rest = Vec::new();
        for rule in rules {
            match self.write(rule, direction)? {
                Some(planned) => plan.append(planned),
                None => rest.push(rule.clone()),
            }
        }
        Ok(rest)
    }

    /// `None` if `allow` cannot name the rule, refuses it, or would admit other peers.
    fn write(&self, rule: &Rule, direction: PolicyType) -> Result<Option<ObjectPlan>, PlanError> {
        let Some(allow) = as_command::of_rule(rule, direction, self.hosts) else { return Ok(None) };
        let spec = CommandSpec { allow: Some(allow), ..CommandSpec::default() };
        let Ok(Request::Rules(rules)) = Request::parse(&spec, Defaults { host: None, now: self.now }) else {
            return Ok(None);
        };

        let other = if direction == PolicyType::Egress { &rule.destination } else { &rule.source };
        let mut plan = ObjectPlan::default();
        match rules.write(self.source, &mut plan, &[], &Facts { is_trial: true, ..Facts::at(self.now) }) {
            Ok(ends) => Ok(names_keep_their_meaning(other, &ends.other).then_some(plan)),
            Err(PlanError::Refused(_) | PlanError::Unsafe(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Whether the command has resolved as many lists and DNS names as the suggested rule has.
///
/// In a command, a host wins over a list with its name, and both win over a name in DNS.
fn names_keep_their_meaning(suggested: &EntityRule, resolved: &Resolved) -> bool {
    let lists = suggested.selector.matches(&format!("{LIST} == ")).count();
    resolved.lists.len() == lists && resolved.domains.len() == suggested.domains.len()
}

fn selected_endpoints(source: &dyn Source, suggested: &PolicySpec) -> Result<Vec<AnyResource>, PlanError> {
    let selector = suggested.selector.parse::<Selector>().map_err(|error| error.to_string())?;
    let mut endpoints = source.list(Kind::HostEndpoint, "")?;
    endpoints.retain(|endpoint| selector.matches(&endpoint.meta().labels));

    // Without outgoing rules, such a host would lose all of its outgoing connections.
    let closes_outgoing = endpoints.iter().any(|endpoint| observes_outgoing(&endpoint.meta().labels));
    if closes_outgoing && !suggested.types.contains(&PolicyType::Egress) {
        let why = "nothing was changed, because the node has suggested no outgoing rules; add --out";
        return Err(why.to_owned().into());
    }
    Ok(endpoints)
}

/// Stores the policy if it `is_needed`. In any case, the policy of an earlier suggestion for the same hosts ends.
fn replace_earlier(
    source: &dyn Source,
    policy: &GlobalNetworkPolicy,
    is_needed: bool,
    plan: &mut ObjectPlan,
) -> Result<(), PlanError> {
    let wanted = AnyResource::from(policy.clone());
    let key = wanted.key();
    let earlier = source.get(&key)?;
    let is_for_other_hosts = earlier
        .as_ref()
        .and_then(AnyResource::policy)
        .is_some_and(|spec| spec.selector != policy.spec.selector);

    if is_needed && is_for_other_hosts {
        let why =
            format!("{key} is for other hosts; omit --enforce, change the name in the output, and apply it");
        return Err(why.into());
    }
    if is_needed {
        plan.put(wanted, earlier.as_ref());
    } else if !is_for_other_hosts && let Some(earlier) = &earlier {
        plan.delete(earlier);
        plan.warn(WarningReason::Replaced, format!("these rules replace {key} of an earlier suggestion"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::IpAddr;

    use appliance_resources::network::HostNetwork;
    use appliance_resources::protection::{self, OBSERVE, OUTGOING};
    use appliance_resources::{Node, ObjectMeta, ResourceKey};
    use ipnet::IpNet;
    use serde_json::{Value, json};

    use super::*;

    /// The host db1, which is observed in both directions, and the host mail.example.org.
    struct Cluster {
        objects: Vec<AnyResource>,
        on_trial: BTreeMap<ResourceKey, Option<AnyResource>>,
    }

    impl Cluster {
        fn new() -> Cluster {
            let node =
                |name: &str| AnyResource::from(Node { metadata: ObjectMeta::named(name), ..Node::default() });
            let labels = [(OBSERVE, "true"), (OUTGOING, "observe")];
            let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            let endpoint = AnyResource::from(protection::endpoint("db1", labels));
            Cluster {
                objects: vec![node("db1"), node("mail.example.org"), endpoint],
                on_trial: BTreeMap::new(),
            }
        }

        /// The commands that begin, and the other objects that change.
        fn enforce(&self, ingress: Value, egress: Value) -> Vec<String> {
            let policy = suggested(ingress, egress);
            let plan = enforce(self, &Peers::host("db1".to_owned()), &policy, Time(0)).unwrap();
            let difference = as_command::difference(&plan, Time(0));
            let mut lines = Vec::from_iter(difference.iter().map(ToString::to_string));
            lines.retain(|line| !line.starts_with("- protect"));
            lines
        }
    }

    impl Source for Cluster {
        fn get(&self, key: &ResourceKey) -> Result<Option<AnyResource>, PlanError> {
            Ok(self.objects.iter().find(|object| object.key() == *key).cloned())
        }

        fn list(&self, kind: Kind, _: &str) -> Result<Vec<AnyResource>, PlanError> {
            Ok(self.objects.iter().filter(|object| object.kind() == kind).cloned().collect())
        }

        fn bans(&self, _: &dyn Fn(&IpNet) -> bool, _: usize) -> Result<Vec<AnyResource>, PlanError> {
            Ok(Vec::new())
        }

        fn on_trial(&self) -> &BTreeMap<ResourceKey, Option<AnyResource>> {
            &self.on_trial
        }

        fn addresses(&self, _: &str, _: &str) -> Result<Vec<IpAddr>, PlanError> {
            Ok(Vec::new())
        }

        fn network(&self, _: &str) -> Result<Option<HostNetwork>, PlanError> {
            Ok(None)
        }

        fn member_addresses(&self) -> Result<Vec<IpAddr>, PlanError> {
            Ok(Vec::new())
        }

        fn joined_after(&self, _: &str, _: u64) -> Result<bool, PlanError> {
            Ok(false)
        }
    }

    const CLOSED: &str = "+ protect db1 --outgoing closed --forward open";
    const POLICY: &str = "+ GlobalNetworkPolicy(suggested-db1)";

    fn suggested(ingress: Value, egress: Value) -> GlobalNetworkPolicy {
        let spec = PolicySpec {
            selector: protection::selector("db1"),
            types: vec![PolicyType::Ingress, PolicyType::Egress],
            ingress: serde_json::from_value(ingress).unwrap(),
            egress: serde_json::from_value(egress).unwrap(),
            ..PolicySpec::default()
        };
        GlobalNetworkPolicy { metadata: ObjectMeta::named("suggested-db1"), spec }
    }

    fn from_client(ports: &[u16]) -> Value {
        json!({"action": "Allow", "protocol": "TCP", "source": {"nets": ["10.0.0.9/32"]}, "destination": {"ports": ports}})
    }

    fn to_name(name: &str) -> Value {
        json!({"action": "Allow", "protocol": "TCP", "destination": {"domains": [name], "ports": [443]}})
    }

    #[test]
    fn rules_become_those_of_allow() {
        assert_eq!(
            Cluster::new().enforce(json!([from_client(&[80, 5432])]), json!([to_name("deb.example.org")])),
            [
                CLOSED,
                "+ allow 443/tcp --out --from db1 --to deb.example.org",
                "+ allow 5432/tcp --from 10.0.0.9 --to db1",
                "+ allow 80/tcp --from 10.0.0.9 --to db1",
            ]
        );
    }

    #[test]
    fn rule_without_a_command_stays_in_the_policy() {
        let timestamp = json!({"action": "Allow", "protocol": "ICMP", "icmp": {"type": 13}});
        assert_eq!(
            Cluster::new().enforce(json!([from_client(&[80]), timestamp]), json!([])),
            [CLOSED, "+ allow 80/tcp --from 10.0.0.9 --to db1", POLICY]
        );
    }

    #[test]
    fn name_in_dns_does_not_become_the_host_with_that_name() {
        assert_eq!(Cluster::new().enforce(json!([]), json!([to_name("mail.example.org")])), [CLOSED, POLICY]);
    }

    #[test]
    fn rules_that_do_not_fit_into_a_trial_stay_in_the_policy() {
        let ports: Vec<u16> = (1..).take(OBJECTS_MAX).collect();
        assert_eq!(Cluster::new().enforce(json!([from_client(&ports)]), json!([])), [CLOSED, POLICY]);
    }

    #[test]
    fn rules_replace_the_policy_of_an_earlier_suggestion() {
        let mut earlier = AnyResource::from(suggested(json!([from_client(&[80])]), json!([])));
        earlier.meta_mut().resource_version = Some("7".to_owned());
        let mut cluster = Cluster::new();
        cluster.objects.push(earlier);

        assert_eq!(
            cluster.enforce(json!([from_client(&[80])]), json!([])),
            [CLOSED, "+ allow 80/tcp --from 10.0.0.9 --to db1", "- GlobalNetworkPolicy(suggested-db1)"]
        );
    }
}
