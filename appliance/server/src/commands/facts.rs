//! Gathers the facts that the planner cannot read from the store: from the hosts, from the history and from the URLs of lists.

use std::collections::{BTreeMap, BTreeSet};

use appliance_agent::{listeners, own_network};
use appliance_lists::refresh::Refresh;
use appliance_lists::state::Followed;
use appliance_planner::facts::{Facts, OwnHost, UsedAddresses};
use appliance_planner::list::List;
use appliance_planner::nat::NatRules;
use appliance_planner::protect::{Protect, SshSearch};
use appliance_planner::request::Need;
use appliance_planner::rules_file::RulesFile;
use appliance_registry::error::ApiError;
use appliance_registry::planner_source;
use appliance_registry::policy_cache::prepared;
use appliance_resources::Kind;
use appliance_resources::compact::CollectMap;
use appliance_resources::expiry::EARLIEST;
use appliance_resources::protection::endpoint_key;
use appliance_storage::Key;

use super::{local_rules, ssh_search};
use crate::api::Api;
use crate::call::Call;
use crate::queries::exposure;
use crate::request::{Scope, Verb};
use crate::verbs::transaction;

type Hosts = BTreeMap<String, SshSearch>;

/// Adds what a request needs to the `facts` that the client has sent. Also returns the downloads, so that the caller can record
/// whether their lists were stored.
pub(super) async fn gather<'a>(
    api: &'a Api,
    call: &Call<'_>,
    needs: Vec<Need<'_>>,
    mut facts: Facts,
    is_dry_run: bool,
) -> Result<(Facts, Vec<Refresh<'a>>), ApiError> {
    let mut refreshes = Vec::new();
    for need in needs {
        match need {
            Need::Hosts(protect) => facts.hosts = named_hosts(api, call, protect).await?,
            Need::Members(file) => facts.hosts = members(api, call, file).await?,
            Need::OwnHost => {
                let needs_listeners = false;
                facts.own_host = describe_own_host(api, needs_listeners).await;
            }
            Need::LocalRules => facts.with_local_rules = local_rules::hosts_with_rules(api).await?,
            Need::UsedPorts(rules) => {
                facts.forwarding_hosts = forwarding_hosts(api, call, &rules).await?;
                facts.cluster_ports = api.cluster().always_open.borrow().inbound.clone();
                facts.used_addresses = used_addresses(api, call)?;
                let needs_listeners = true;
                facts.own_host = describe_own_host(api, needs_listeners).await;
            }
            Need::Past(rollback) => facts.past = planner_source::read_past(&api.registry, rollback).await?,
            Need::Download(list) => refreshes.push(download(api, call, list, &mut facts, is_dry_run).await?),
            Need::FirstDownload(line, list) => {
                let stored = Followed::read(api.registry.reader(), &list.name)?;
                let is_followed_already = stored.is_some_and(|stored| list.follows(&stored.spec));
                if !is_followed_already {
                    let refresh = download(api, call, list, &mut facts, is_dry_run).await;
                    refreshes.push(refresh.map_err(|error| error.into_status().on_line(line))?);
                }
            }
        }
    }

    ssh_search::add_session(api, call, &mut facts.hosts);
    ssh_search::add_session(api, call, &mut facts.forwarding_hosts);
    Ok((facts, refreshes))
}

/// Finds the members to protect, and asks them for their SSH ports.
async fn named_hosts(api: &Api, call: &Call<'_>, protect: &Protect) -> Result<Hosts, ApiError> {
    let members = exposure::members(api, &protect.named, protect.named.is_empty())?;
    let names = BTreeSet::from_iter(members.into_iter().map(|member| member.name));

    if protect.searches_ssh() || protect.names_interfaces() {
        return ssh_search::ask(api, call, names, protect.searches_ssh()).await;
    }
    Ok(names.into_iter().map(|name| (name, SshSearch::default())).collect_map())
}

/// Returns all members for a rules file. Only those that get their first protection are asked for their SSH ports, so a host that is
/// switched off does not stop the command.
async fn members(api: &Api, call: &Call<'_>, file: &RulesFile) -> Result<Hosts, ApiError> {
    let mut members = Hosts::new();
    let mut new = BTreeSet::new();
    let all_members = true;
    for member in exposure::members(api, &BTreeSet::new(), all_members)? {
        let is_protected = api.registry.reader().contains(&Key::from(endpoint_key(&member.name).path()));
        if !is_protected && file.protects(&member.name) {
            new.insert(member.name.clone());
        }
        members.insert(member.name, SshSearch::default());
    }

    if !new.is_empty() {
        let searches_ssh = true;
        members.extend(ssh_search::ask(api, call, new, searches_ssh).await?);
    }
    Ok(members)
}

/// Reads this host's network and listening ports from the kernel. A script can add an interface or a container just before a rule, and the
/// store does not have that change yet.
async fn describe_own_host(api: &Api, needs_listeners: bool) -> Option<Box<OwnHost>> {
    let name = api.options.node_name.clone();
    let reader = api.registry.reader().clone();

    let read = move || {
        let network = own_network::read(&reader, &name).ok()?.summary();
        let listening = if needs_listeners || !network.nat.is_empty() {
            listeners::ports().ok()?
        } else {
            BTreeSet::new()
        };
        let loopback_ports =
            if needs_listeners { listeners::loopback_ports().ok()? } else { BTreeSet::new() };

        Some(Box::new(OwnHost { name, network, listening, loopback_ports }))
    };
    tokio::task::spawn_blocking(read).await.ok()?
}

/// Asks the hosts for their SSH ports, which no forward may take. A viewer, who can only compare a file, gets the stored ports.
async fn forwarding_hosts(api: &Api, call: &Call<'_>, rules: &[&NatRules]) -> Result<Hosts, ApiError> {
    let members = api.cluster().records.members_local()?;
    let mut hosts = BTreeSet::from_iter(members.into_iter().map(|member| member.name));
    hosts.retain(|host| rules.iter().any(|rules| rules.needs_ssh_ports_of(host)));

    if hosts.is_empty() || transaction::authorise(call).is_err() {
        return Ok(Hosts::new());
    }
    let searches_ssh = true;
    ssh_search::ask(api, call, hosts, searches_ssh).await
}

fn used_addresses(api: &Api, call: &Call<'_>) -> Result<UsedAddresses, ApiError> {
    let mut used = UsedAddresses::default();
    for member in api.cluster().records.members_local()? {
        let addresses = member.socket_addresses().map(|address| address.ip()).collect();
        used.advertised.insert(member.name, addresses);
    }

    used.sessions = call.ssh_connections().iter().map(|session| session.local.ip().to_canonical()).collect();
    Ok(used)
}

/// Downloads a list, and adds it to `facts`. The role is checked first, because even a dry run makes the node send requests.
async fn download<'a>(
    api: &'a Api,
    call: &Call<'_>,
    list: &List,
    facts: &mut Facts,
    is_dry_run: bool,
) -> Result<Refresh<'a>, ApiError> {
    let kind = if list.new_source().is_some() { Kind::ListSource } else { Kind::GlobalNetworkSet };
    call.authorise(Verb::Update, &Scope { kind, namespace: None, name: None })?;

    let mut now = prepared::now(api.registry.reader());
    // If the clock of this node is not set, use the time of the command if that is later.
    if call.now < EARLIEST {
        now = now.max(facts.now);
    }

    let is_stored = !facts.is_trial && !is_dry_run;
    // Downloads are rare, so this future is boxed and does not enlarge the future of every request.
    let (refresh, download) = Box::pin(Refresh::begin(api.cluster(), list, now, is_stored)).await?;
    facts.downloads.insert(list.name.clone(), download);
    Ok(refresh)
}
