//! Warns if the rules of `allow` or `deny` do less or more than their author probably expects.

use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::protection::{self, Ssh};
use appliance_resources::rule::options::RuleOptions;
use appliance_resources::{Action, AnyResource, Kind, Labels, PolicyType, Selector};

use super::peers::{self, Resolved};
use super::ports::Ports;
use super::rule_id::RuleId;
use super::stored;
use crate::client::Client;
use crate::environment::Environment;
use crate::exit::CommandError;

/// The default ports of the API and of Raft.
const CLUSTER_PORTS: [u16; 2] = [6443, 2380];

/// The rules of one command. They differ only in their ports.
pub(super) struct Written<'a> {
    pub(super) ids: &'a [RuleId<'a>],
    pub(super) options: RuleOptions,
    /// That of the policies.
    pub(super) selector: Selector,
    pub(super) ends: &'a [Resolved; 2],
    /// All endpoints of the cluster.
    pub(super) endpoints: &'a [AnyResource],
}

impl Written<'_> {
    pub(super) async fn warn(&self, env: &mut Environment, client: &Client) -> Result<(), CommandError> {
        let Some(first) = self.ids.first() else { return Ok(()) };
        let mut warnings = self.missing_hosts(first);
        if first.direction == PolicyType::Ingress {
            let opens_all = self.ids.iter().any(|id| id.ports == Ports::Any) && first.other.is_anywhere();
            if first.action == Action::Allow && opens_all {
                warnings.push("this opens all ports to everybody; name the clients with --from".to_owned());
            }
            if first.action == Action::Deny && CLUSTER_PORTS.into_iter().any(|port| self.has(port)) {
                warnings.push("no rule closes the ports of the cluster; the ClusterAccess does".to_owned());
            }
            warnings.extend(self.of_ssh(first, client).await?);
        }
        warnings.iter().for_each(|warning| env.console.warn(warning));
        // The node would say the same in the terms of a policy.
        let starts = ["the selector matches no", "spec.ingress[", "spec.egress["];
        env.console
            .warnings()
            .ignore(self.ids.iter().flat_map(|id| starts.map(|start| format!("{}: {start}", id.key()))));
        Ok(())
    }

    fn has(&self, tcp_port: u16) -> bool {
        self.ids.iter().any(|id| id.ports.has_tcp_port(tcp_port))
    }

    /// A host is named by the label of its endpoint, so a rule waits for `protect`.
    fn missing_hosts(&self, id: &RuleId<'_>) -> Vec<String> {
        let hosts = self.ends.iter().flat_map(|end| &end.hosts).filter(|host| self.endpoint(host).is_none());
        let is_unused = |labels: &&Vec<(String, String)>| {
            let has_them = |own: &Labels| labels.iter().all(|(key, value)| own.get(key) == Some(value));
            !self.endpoints.iter().any(|endpoint| has_them(&endpoint.meta().labels))
        };
        let labels = id
            .own
            .labels
            .iter()
            .chain(&id.other.labels)
            .filter(is_unused)
            .map(|labels| peers::together(labels));
        hosts
            .map(|host| format!("{host} is not protected, so the rule has no effect for it until: appliance ctl protect {host}"))
            .chain(labels.map(|labels| format!("no protected host has {labels} yet; to label one: appliance ctl protect HOST --label {labels}")))
            .collect()
    }

    fn endpoint(&self, host: &str) -> Option<&AnyResource> {
        let key = protection::endpoint_key(host);
        self.endpoints.iter().find(|endpoint| endpoint.meta().name == key.name)
    }

    async fn of_ssh(&self, id: &RuleId<'_>, client: &Client) -> Result<Vec<String>, CommandError> {
        let mut warnings = Vec::new();
        for configuration in stored::list(client, Kind::FelixConfiguration, None).await? {
            let AnyResource::FelixConfiguration(configuration) = configuration else { continue };
            let host = configuration.metadata.name.trim_start_matches(NODE_PREFIX);
            if self.endpoint(host).is_some_and(|endpoint| self.selector.matches(&endpoint.meta().labels)) {
                warnings.extend(
                    self.ssh_of_host(id, host, &Ssh::of(&configuration))
                        .filter(|new| !warnings.contains(new)),
                );
            }
        }
        Ok(warnings)
    }

    fn ssh_of_host(&self, id: &RuleId<'_>, host: &str, ssh: &Ssh) -> Option<String> {
        let (port, from) = (ssh.ports.first()?, ssh.from.join(","));
        if !ssh.ports.iter().any(|port| self.has(*port)) {
            return self.has(22).then(|| format!("SSH of {host} has the port {port}, and not 22"));
        }
        let is_only_ssh = self.ids.iter().all(|id| !id.ports.has_tcp_port(port.saturating_add(1)));
        Some(match (id.action, id.other.is_anywhere(), from.is_empty()) {
            (Action::Allow, true, false) => format!(
                "this opens SSH of {host} to everybody, and not only to {from}; to keep that, remove the rule and add it with --from {from}"
            ),
            (Action::Allow, ..) if self.options.limit.is_some() => {
                "the limit applies to your own logins too".to_owned()
            }
            (Action::Allow, false, true) if is_only_ssh => {
                "SSH stays open to everybody else too; use `protect --ssh-from NETWORK`".to_owned()
            }
            (Action::Allow, ..) => return None,
            _ => "no rule closes SSH; use `block ADDRESS`, or `protect --ssh-from NETWORK`".to_owned(),
        })
    }
}
