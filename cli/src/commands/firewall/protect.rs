//! `protect` and `unprotect`.

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_analysis::exposure::HostExposure;
use appliance_resources::packet::TCP;
use appliance_resources::protection::{self, OBSERVE, OUTGOING, Ssh};
use appliance_resources::rule::options::RuleOptions;
use appliance_resources::{
    Action, AnyResource, FelixConfiguration, HostEndpoint, Kind, Labels, ObjectMeta, PolicyType,
};
use serde_json::json;

use super::peers::{Peers, Resolved};
use super::plan::Plan;
use super::ports::Ports;
use super::rule_id::RuleId;
use super::{status, stored};
use crate::args::firewall::{Protect, Unprotect};
use crate::args::trial::TrialFlags;
use crate::client::Client;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

/// The time for a new login.
const TRIAL: Duration = Duration::from_secs(120);

const NAME_THE_HOST: &str = "name the host";

/// The stored objects that a protection builds on.
struct Stored {
    nodes: Vec<AnyResource>,
    endpoints: Vec<HostEndpoint>,
    configurations: Vec<FelixConfiguration>,
}

pub(crate) async fn protect(args: &Protect, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (ports, ssh_from) = (Ports::parse(&args.allow)?, Peers::parse("--ssh-from", &args.ssh_from)?);
    if !ssh_from.names.is_empty() || !ssh_from.labels.is_empty() || ssh_from.all {
        return Err("--ssh-from takes only addresses and networks. To admit hosts too: appliance ctl allow ssh --from WHO".into());
    }
    let (client, mut plan) = (env.client()?, Plan::default());
    let stored = Stored::read(&client).await?;
    let names = if args.all { Vec::new() } else { hosts(&client, &args.hosts)? };
    let mut hosts =
        status::ask(&client, json!({"hosts": names, "all": args.all, "ssh": args.ssh_port.is_empty()}))
            .await?
            .hosts;
    for policy in protection::policies() {
        match stored::find(&client, &policy.key()).await? {
            Some(stored) => plan.keep(&stored),
            None => drop(plan.put(policy, None)),
        }
    }
    for host in &hosts {
        let earlier = stored.configuration(&host.name).map(Ssh::of).unwrap_or_default();
        let ports_of_ssh = ssh_ports(&client, host, &args.ssh_port, &earlier)?;
        let from = match args.ssh_from.is_empty() {
            true => earlier.from,
            false => ssh_from.nets.iter().map(ToString::to_string).collect(),
        };
        stored.protect(env, &mut plan, &host.name, args, &Ssh { ports: ports_of_ssh, from })?;
        allow(&client, &mut plan, &host.name, &ports).await?;
    }
    if !plan.is_empty() {
        let objects: Vec<_> = plan.written().collect();
        hosts =
            status::ask(&client, json!({"hosts": names, "all": args.all, "objects": objects})).await?.hosts;
    }
    let mut preview: String = hosts.iter().map(status::preview).collect();
    let asks = !plan.is_empty() && !args.yes && args.change.dry_run.is_none();
    if asks && env.interactive {
        (env.discard_typed)();
        preview += "Continue? [y/N] ";
    }
    if args.change.output.is_some() {
        env.console.err(&preview);
    } else {
        env.console.out(&preview);
    }
    if asks {
        read_consent(env)?;
    }
    plan.can_close_ssh = true;
    let unused = protection::policies()
        .map(|policy| format!("{}: the selector matches no endpoint at present", policy.key()));
    env.console.warnings().ignore(unused.into_iter());
    let is_in_session = client.is_local() && client.session().is_some();
    if is_in_session
        && !args.now
        && !args.observe
        && args.change.dry_run.is_none()
        && args.change.trial.confirm.is_none()
    {
        let trial = TrialFlags { confirm: Some(TRIAL), detach: !env.interactive, ..TrialFlags::default() };
        return plan.run(env, &client, &args.change, &trial).await;
    }
    plan.run(env, &client, &args.change, &args.change.trial).await
}

pub(crate) async fn unprotect(args: &Unprotect, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (client, mut plan) = (env.client()?, Plan::default());
    let stored = Stored::read(&client).await?;
    let hosts = hosts(&client, &args.hosts)?;
    for host in &hosts {
        let Some(endpoint) = stored.endpoint(host) else {
            stored
                .node(host)
                .ok_or_else(|| format!("there is no host {host}; `appliance ctl status --all` lists them"))?;
            plan.say(format!("Not protected: {host}"));
            continue;
        };
        plan.delete(&endpoint.clone().into());
        if let Some(own) = stored.configuration(host) {
            match protection::without_protection(own.clone()) {
                Some(rest) => drop(plan.put(rest.into(), Some(&own.clone().into()))),
                None => plan.delete(&own.clone().into()),
            }
        }
        plan.say(format!("Not protected any more: {host}"));
        env.console.warnings().ignore(std::iter::once(format!("host {host} accepts all traffic")));
    }
    let stays = |endpoint: &HostEndpoint| endpoint.is_protected() && !hosts.contains(&endpoint.spec.node);
    if !plan.is_empty() && stored.endpoints.iter().any(stays) {
        env.console.warn(&format!(
            "rules for names and labels match only protected hosts, so other hosts may refuse {} now. To open a host for a while: appliance disarm",
            hosts.join(", ")
        ));
    }
    for policy in protection::policies().into_iter().filter(|_| !stored.endpoints.iter().any(stays)) {
        // One that a user has changed stays.
        let unchanged =
            stored::find(&client, &policy.key()).await?.filter(|stored| stored.policy() == policy.policy());
        unchanged.iter().for_each(|policy| plan.delete(policy));
    }
    plan.run(env, &client, &args.change, &args.change.trial).await
}

impl Stored {
    async fn read(client: &Client) -> Result<Stored, CommandError> {
        let mut stored = Stored {
            nodes: stored::list(client, Kind::Node, None).await?,
            endpoints: Vec::new(),
            configurations: Vec::new(),
        };
        for kind in [Kind::HostEndpoint, Kind::FelixConfiguration] {
            for object in stored::list(client, kind, None).await? {
                match object {
                    AnyResource::HostEndpoint(endpoint) => stored.endpoints.push(endpoint),
                    AnyResource::FelixConfiguration(configuration) => {
                        stored.configurations.push(configuration)
                    }
                    _ => {}
                }
            }
        }
        Ok(stored)
    }

    fn node(&self, host: &str) -> Option<&ObjectMeta> {
        self.nodes.iter().map(AnyResource::meta).find(|node| node.name == host)
    }

    fn endpoint(&self, host: &str) -> Option<&HostEndpoint> {
        let name = protection::endpoint_key(host).name;
        self.endpoints.iter().find(|endpoint| {
            endpoint.metadata.name == name && endpoint.spec.node == host && endpoint.is_protected()
        })
    }

    fn configuration(&self, host: &str) -> Option<&FelixConfiguration> {
        let name = protection::configuration_key(host).name;
        self.configurations.iter().find(|configuration| configuration.metadata.name == name)
    }

    /// Plans the endpoint and the failsafe ports of one host.
    fn protect(
        &self,
        env: &mut Environment,
        plan: &mut Plan,
        host: &str,
        args: &Protect,
        ssh: &Ssh,
    ) -> Result<(), CommandError> {
        let old = self.endpoint(host);
        self.check_other_endpoints(env, host, old)?;
        let mut labels: Labels = self.node(host).map(|node| node.labels.clone()).unwrap_or_default();
        let mut endpoint = old.cloned().unwrap_or_else(|| protection::endpoint(host, labels.clone()));
        endpoint.metadata.labels.extend(args.labels.iter().cloned());
        match args.outgoing.as_deref() {
            Some("open") => drop(endpoint.metadata.labels.remove(OUTGOING)),
            outgoing => endpoint
                .metadata
                .labels
                .extend(outgoing.map(|closed| (OUTGOING.to_owned(), closed.to_owned()))),
        }
        labels.extend(args.labels.iter().cloned());
        endpoint.metadata.labels.remove(OBSERVE);
        if args.observe {
            endpoint.metadata.labels.insert(OBSERVE.to_owned(), "true".to_owned());
            if old.is_some_and(|old| !old.is_observed()) {
                env.console.warn(&format!("{host} is protected now, and --observe opens all its ports"));
            }
        }

        let own = self.configuration(host);
        let configuration = protection::configuration(host, &labels, &self.configurations, ssh);
        let is_changed = plan.put(configuration.into(), own.cloned().map(AnyResource::from).as_ref())
            | plan.put(endpoint.into(), old.cloned().map(AnyResource::from).as_ref());
        let state =
            if args.observe { ["Observed", "Already observed"] } else { ["Protected", "Already protected"] };
        plan.say(format!("{}: {host}", state[usize::from(!is_changed)]));
        Ok(())
    }

    /// An interface has only one endpoint.
    fn check_other_endpoints(
        &self,
        env: &mut Environment,
        host: &str,
        own: Option<&HostEndpoint>,
    ) -> Result<(), CommandError> {
        for endpoint in self.endpoints.iter().filter(|endpoint| Some(*endpoint) != own) {
            let HostEndpoint { metadata: ObjectMeta { name, .. }, spec } = endpoint;
            if protection::is_in_the_way(endpoint, host) {
                return Err(format!("HostEndpoint({name}) is in the way: it covers {} already. Delete it, or go on with its policies", spec.node).into());
            }
            if spec.node == host {
                env.console.warn(&format!("the interface of HostEndpoint({name}) keeps its own policies, and its published ports stay as they are"));
            }
        }
        Ok(())
    }
}

/// The named hosts, or this one.
fn hosts(client: &Client, names: &[String]) -> Result<Vec<String>, CommandError> {
    let mut names: Vec<String> =
        names.iter().flat_map(|names| names.split(',')).map(str::to_lowercase).collect();
    names.sort_unstable();
    names.dedup();
    Ok(if names.is_empty() { vec![stored::this_host(client, NAME_THE_HOST)?] } else { names })
}

/// The ports that the user has named or the host has found, and that of the user's own session. An earlier port stays while it is
/// in use, because the host may not recognize its server.
fn ssh_ports(
    client: &Client,
    host: &HostExposure,
    named: &[u16],
    earlier: &Ssh,
) -> Result<BTreeSet<u16>, CommandError> {
    let mut ports: BTreeSet<u16> = named.iter().copied().collect();
    if named.is_empty() && !host.ssh_ports.is_empty() {
        let in_use = host.exposure.services.iter().filter(|service| service.protocol == TCP);
        ports.extend(in_use.map(|service| service.port).filter(|port| earlier.ports.contains(port)));
        ports.extend(&host.ssh_ports);
    }
    if ports.is_empty() {
        return Err(format!("nothing was changed, because {} does not answer, so its SSH port is not known; name it with --ssh-port", host.name).into());
    }
    let is_own = client.is_local() && client.node() == Some(&host.name);
    ports.extend(client.ssh_session().filter(|_| is_own).map(|session| session.local.port()));
    Ok(ports)
}

/// Plans the rules of `--allow`.
async fn allow(client: &Client, plan: &mut Plan, host: &str, ports: &[Ports]) -> Result<(), CommandError> {
    let (own, anywhere) = (Peers::host(host.to_owned()), Peers::default());
    let ends = [
        Resolved { selectors: vec![protection::selector(host)], ..Resolved::default() },
        Resolved::default(),
    ];
    for ports in ports {
        let id = RuleId {
            action: Action::Allow,
            direction: PolicyType::Ingress,
            ports: *ports,
            own: &own,
            other: &anywhere,
        };
        if let Some(stored) =
            stored::find(client, &id.key()).await?.filter(|stored| stored.expiries().next().is_none())
        {
            // It may have a limit.
            plan.keep(&stored);
            continue;
        }
        id.plan(client, plan, id.policy(&ends, RuleOptions::default())?).await?;
    }
    Ok(())
}

pub(super) fn read_consent(env: &mut Environment) -> Result<(), CommandError> {
    if !env.interactive {
        return Err("nothing was changed, because standard input is no terminal; add --yes".into());
    }
    match env.read_line()?.to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("nothing was changed".into()),
    }
}
