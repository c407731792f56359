//! Writes findings as warnings. Each names the connections, the cause, and how to take the change back.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_planner::rule::id::RuleId;
use appliance_planner::text::command_line;
use appliance_resources::blocks::LIST;
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::protection::{COMMAND, configuration_key};
use appliance_resources::rule::overlap::Comparer;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{AnyResource, Kind, ResourceKey, Selector};

use super::connections::{Connections, Way};
use super::judge::{Cause, Exemption, Finding, Obstacle};
use super::search::Findings;
use super::statement::{Origin, Statement};
use crate::stand_ins::StandIns;
use crate::tracer::Tracer;
use crate::words::Author;

/// The warnings with one reason. One more line says that there are others.
const WARNINGS_OF_REASON_MAX: usize = 5;

/// What the texts need besides the findings.
pub(super) struct Wording<'a> {
    pub(super) before: &'a Tracer,
    pub(super) after: &'a Tracer,
    pub(super) statement: &'a Statement,
    pub(super) names: Option<&'a StandIns>,
    pub(super) comparer: Comparer,
}

impl Wording<'_> {
    pub(super) fn warnings(&self, findings: &Findings) -> Vec<CommandWarning> {
        let mut warnings: Vec<CommandWarning> = Vec::new();
        for ((finding, way), connections) in findings {
            let reason = reason(finding);
            let count = warnings.iter().filter(|known| known.reason == reason).count();
            if count > WARNINGS_OF_REASON_MAX {
                continue;
            }

            let Some(message) = self.message(finding, *way, connections) else { continue };
            if warnings.iter().all(|known| known.message != message) {
                let message = if count < WARNINGS_OF_REASON_MAX { message } else { left_out(reason) };
                warnings.push(CommandWarning::new(reason, message));
            }
        }
        warnings
    }

    fn message(&self, finding: &Finding, way: Way, connections: &Connections) -> Option<String> {
        let these = connections.text(way, &|address| self.name_of(address));
        let about = |policy: &ResourceKey, effect: String| {
            format!("{} {effect}{}", self.quoted(policy), self.removal(policy, "; to remove that rule"))
        };

        let message = match finding {
            Finding::SideEffect { verdict, cause } => {
                let cause = self.cause(cause, *verdict);
                format!("this also {} {these}: {cause}. {}", verb(*verdict), remedy(self.statement.origin))
            }
            Finding::Conflict(conflict) => conflict.warning(self.after, &self.comparer)?,
            Finding::Overrules { verdict: Verdict::Deny, new, earlier } => format!(
                "this also closes {these}: {} allows that, but deny wins over allow in any order{}",
                self.quoted(earlier),
                self.removal(new, ". To remove the deny")
            ),
            Finding::Overrules { verdict: Verdict::Allow, new, earlier } => format!(
                "this also opens {these}: {} denies that, but the new rule comes before it in the order of rules{}",
                self.quoted(earlier),
                self.removal(new, ". To remove the new rule")
            ),
            Finding::Overridden(policy) if self.is_expected_to_win(policy) => return None,
            Finding::Overridden(policy) => about(policy, format!("wins over this rule for {these}")),
            Finding::ClosedTier(tier) => {
                format!("the tier {tier} comes first, and denies {these} at its end; add a Pass rule to it")
            }
            Finding::AlwaysClosed(Obstacle::ClusterAccess) => {
                format!(
                    "the ClusterAccess comes before all rules, and denies {these}; add the clients to its networks"
                )
            }
            Finding::AlwaysClosed(Obstacle::Unusable(object)) => {
                format!("no rule applies to {these}, because {object} cannot be used; correct or delete it")
            }
            Finding::AlwaysOpen(exemption) => always_open(exemption, connections),
            Finding::Remains { verdict: Verdict::Allow, policy } => {
                about(policy, format!("still allows {these}"))
            }
            Finding::Remains { verdict: Verdict::Deny, policy } => {
                about(policy, format!("still denies {these}"))
            }
            Finding::OtherOption(policy) => {
                about(policy, format!("comes first, so this option does not apply to {these}"))
            }
            Finding::OtherLimit(policy) => {
                about(policy, format!("comes first, so its limit still applies to {these}"))
            }
        };
        Some(message)
    }

    /// A rule for everybody is not meant for the addresses that a `deny` of all ports shuts out.
    fn is_expected_to_win(&self, policy: &ResourceKey) -> bool {
        let is_for_any_address =
            |stated: &ResourceKey| self.rule(stated).is_none_or(|rule| rule.is_for_any_address());

        self.rule(policy).is_some_and(|rule| rule.shuts_out_addresses())
            && self.statement.rules.keys().filter(|stated| *stated != policy).all(is_for_any_address)
    }

    fn cause(&self, cause: &Cause, verdict: Verdict) -> String {
        match cause {
            Cause::RuleEnds(policy) if self.after.objects().get(policy).is_none() => {
                format!("{} is deleted", self.quoted(policy))
            }
            Cause::RuleEnds(policy) => {
                format!("{} no longer applies{}", self.quoted(policy), self.because(policy))
            }
            Cause::RuleBegins(policy) => {
                format!("{} applies now{}", self.quoted(policy), self.because(policy))
            }
            Cause::OtherRule(policy) => {
                format!("{} decides differently now{}", self.quoted(policy), self.because(policy))
            }
            Cause::EndOfTier(tier) if verdict == Verdict::Deny => {
                format!("the tier {tier} applies now, and denies what none of its rules allows or passes on")
            }
            Cause::EndOfTier(tier) => format!("the tier {tier} no longer denies them at its end"),
            Cause::Other => "the settings of the host or the order of its rules change".to_owned(),
        }
    }

    /// Names the changed lists and hosts that the selectors of a policy find.
    fn because(&self, policy: &ResourceKey) -> String {
        let selectors = self.object(policy).map(selectors).unwrap_or_default();

        let mut causes = BTreeSet::new();
        for key in &self.statement.changed {
            let [earlier, later] = [self.before, self.after].map(|state| state.objects().get(key));
            let is_relevant = |selector: &Selector| {
                let [was_found, is_found] = [earlier, later]
                    .map(|object| object.is_some_and(|object| selector.matches(&object.meta().labels)));
                match key.kind {
                    Kind::GlobalNetworkSet | Kind::NetworkSet => was_found || is_found,
                    Kind::HostEndpoint | Kind::WorkloadEndpoint => was_found != is_found,
                    _ => false,
                }
            };
            if selectors.iter().any(is_relevant) {
                causes.extend(self.change_of(earlier, later));
            }
        }

        if causes.is_empty() {
            String::new()
        } else {
            format!(", because {}", first_names(causes, NAMED_MAX))
        }
    }

    fn change_of(&self, earlier: Option<&AnyResource>, later: Option<&AnyResource>) -> Option<String> {
        let object = later.or(earlier)?;

        Some(match (object, object.meta().labels.get(LIST)) {
            (AnyResource::HostEndpoint(endpoint), _) if endpoint.is_protected() => match (earlier, later) {
                (None, _) => format!("{} is protected", endpoint.spec.node),
                (_, None) => format!("{} is no longer protected", endpoint.spec.node),
                _ => format!("the labels of {} change", endpoint.spec.node),
            },
            (_, Some(list)) => {
                let mut sets = self.after.of_kind(Kind::GlobalNetworkSet);
                let remains = sets.any(|set| set.meta().labels.get(LIST) == Some(list));
                format!("the list {list} {}", if remains { "changes" } else { "is deleted" })
            }
            _ => format!("{} {}", object.key(), if later.is_some() { "changes" } else { "is deleted" }),
        })
    }

    /// A policy by its command, if it has one.
    fn quoted(&self, policy: &ResourceKey) -> String {
        let of_nat = || {
            let object = self.object(policy).filter(|object| object.meta().is_derived)?;
            object.meta().annotations.get(COMMAND).cloned()
        };

        match self.rule(policy).map(|rule| rule.command()).or_else(of_nat) {
            Some(command) => format!("the rule `{command}`"),
            None => match Author::of(&policy.into()) {
                Author::Protect => "the default of protected hosts".to_owned(),
                Author::Import => "an imported rule".to_owned(),
                Author::Command | Author::Yaml => policy.to_string(),
            },
        }
    }

    /// The end of a warning with the command that removes a rule. It is empty for a policy in YAML.
    fn removal(&self, policy: &ResourceKey, introduction: &str) -> String {
        self.rule(policy)
            .map(|rule| format!("{introduction}: {}", rule.command_line("--remove")))
            .unwrap_or_default()
    }

    fn rule(&self, policy: &ResourceKey) -> Option<RuleId> {
        RuleId::of_policy(self.object(policy)?)
    }

    fn object(&self, key: &ResourceKey) -> Option<&AnyResource> {
        self.after.objects().get(key).or_else(|| self.before.objects().get(key))
    }

    fn name_of(&self, address: IpAddr) -> Option<String> {
        let domain = self.names.and_then(|names| names.name_of(address));
        let mut hosts = self.after.hosts_with(address).chain(self.before.hosts_with(address));

        domain.or_else(|| hosts.next()).map(str::to_owned)
    }
}

fn reason(finding: &Finding) -> WarningReason {
    match finding {
        Finding::SideEffect { verdict, .. } | Finding::Overrules { verdict, .. } => match verdict {
            Verdict::Allow => WarningReason::OpensMore,
            Verdict::Deny => WarningReason::ClosesMore,
        },
        Finding::Overridden(_)
        | Finding::Conflict(_)
        | Finding::ClosedTier(_)
        | Finding::AlwaysClosed(_)
        | Finding::OtherOption(_) => WarningReason::Overridden,
        Finding::AlwaysOpen(_) => WarningReason::AlwaysOpen,
        Finding::Remains { .. } => WarningReason::OtherRuleRemains,
        Finding::OtherLimit(_) => WarningReason::Kept,
    }
}

fn remedy(origin: Origin) -> &'static str {
    match origin {
        Origin::Command => "Once the change is stored, `appliance ctl undo` takes it back",
        Origin::Manifests => "`appliance ctl history` lists the changes that `undo` can take back",
        Origin::Join => "The host has the labels of its token, and `appliance ctl label` changes them",
    }
}

fn left_out(reason: WarningReason) -> String {
    let complete_list = match reason {
        WarningReason::OpensMore | WarningReason::ClosesMore => {
            "before you make a change, `--impact` lists all that it opens and closes"
        }
        _ => "`appliance ctl status -o wide` lists all rules of a host",
    };
    format!("further warnings of this kind are left out; {complete_list}")
}

fn verb(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Allow => "opens",
        Verdict::Deny => "closes",
    }
}

fn always_open(exemption: &Exemption, connections: &Connections) -> String {
    let ports = connections.ports_text();
    let hosts = connections.hosts_text();

    match exemption {
        Exemption::Ssh { names_interfaces: true, .. } => {
            "no rule closes SSH; name the interfaces at which it stays open with `protect --ssh-on INTERFACE`"
                .to_owned()
        }
        Exemption::Ssh { on, .. } if !on.is_empty() => {
            format!("no rule closes SSH at {}, which `protect --ssh-on` admits", on.join(","))
        }
        Exemption::Ssh { from, .. } if !from.is_empty() => {
            format!("no rule closes SSH for {}, which `protect --ssh-from` admits", from.join(","))
        }
        Exemption::Ssh { .. } => {
            "no rule closes SSH; use `block ADDRESS`, or `protect --ssh-from NETWORK`".to_owned()
        }
        Exemption::Cluster => {
            format!(
                "no rule closes the ports of the cluster ({ports}). To limit who reaches them: appliance ctl explain clusteraccess"
            )
        }
        Exemption::OutgoingDns => {
            let no_ports = r#"{"spec":{"failsafeOutboundHostPorts":[]}}"#;
            let settings = configuration_key(connections.first_host()).name;
            let patch = command_line(["patch", "felixconfig", &settings, "-p", no_ports]);
            format!(
                "no rule closes outgoing DNS of {hosts}, because a protected host always keeps it open. To close it: {patch}"
            )
        }
        Exemption::Failsafe => {
            format!("no rule closes {ports} on {hosts}: the FelixConfiguration has it as a failsafe port")
        }
        Exemption::Dhcp => format!("no rule closes {ports} for the DHCP client of {hosts}"),
        Exemption::Resolver => format!("no rule closes {ports} from {hosts} to its own DNS servers"),
    }
}

/// The selectors with which a policy finds its hosts and its peers.
fn selectors(policy: &AnyResource) -> Vec<Selector> {
    let ends = policy.rules().flat_map(|rule| [&rule.source, &rule.destination]);
    let of_peers = ends.flat_map(|end| [&end.selector, &end.not_selector]);
    let texts: BTreeSet<&String> = of_peers.chain(policy.policy().map(|spec| &spec.selector)).collect();

    texts.into_iter().filter(|text| !text.is_empty()).filter_map(|text| text.parse().ok()).collect()
}
