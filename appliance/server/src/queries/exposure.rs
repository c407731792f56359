//! `POST /apis/appliance/v1/exposures`: how well some hosts are protected, which of their ports are open, and what is blocked.
//!
//! This is the query behind `status`. It uses the policy of this member, so it also works without a quorum. A request with objects is a
//! *preview*: the response shows the hosts as they would be with these objects.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use appliance_agent::services::{self, ServicesQuestion, ServicesReply};
use appliance_analysis::access::{AccessTable, Ports, Unknown};
use appliance_analysis::diagnosis::{UnmetNeeds, host_remarks};
use appliance_analysis::evaluator::Changes;
use appliance_analysis::exposure::{Detail, Exposure, HostExposure, Inventory};
use appliance_analysis::tracer::PreparedPolicy;
use appliance_cluster::data_dir::{left_open, taken_ports};
use appliance_cluster::peers::entry::Entry;
use appliance_cluster::records::MemberRecord;
use appliance_cluster::recovery::{lost_data, periodic_snapshots, readmission, replaced_host};
use appliance_cluster::status::lost_changes;
use appliance_lists::ages;
use appliance_protocol::queries::QueryKind;
use appliance_protocol::queries::exposure::{ExposureRequest, ExposureStatus, OpenTrial};
use appliance_registry::error::ApiError;
use appliance_registry::expanded_change::ExpandedChange;
use appliance_registry::parallel::off_runtime;
use appliance_registry::policy_cache::changes;
use appliance_registry::{expired_protection, local_rules, open_trial, spared};
use appliance_resources::host::drop_problem::with_predicted;
use appliance_resources::host::sites::Visibility;
use appliance_resources::host::state::{GapKind, HostState, Protection};
use appliance_resources::packet::LOOPBACK;
use appliance_resources::rule::cidr::net_text;
use appliance_resources::{Kind, Message, Status};
use bytes::Bytes;
use time::OffsetDateTime;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::enforcement::silent_hosts;
use crate::host_services::ask;
use crate::queries::{self, audit, blocks, trace};
use crate::request::{Scope, Verb};

/// Time limit for the access tables (who can reach what) of all hosts together. Tables after the limit are marked as unknown, and the
/// response still has the state of each host.
const TABLES_TIME_MAX: Duration = Duration::from_secs(10);

/// With the flag `full`, a response gets no further hosts after this many rules, or after this time of calculation.
const FULL_RULES_MAX: usize = 20_000;
const FULL_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) async fn exposure(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let spec: ExposureRequest = queries::read_request(call, body)?;
    let is_own = |host: &String| *host == api.options.node_name;
    let is_for_own_root = call.caller.is_at_socket() && !spec.all && spec.hosts.iter().all(is_own);
    if spec.ssh && !is_for_own_root {
        // The search for SSH servers makes the hosts connect to their own ports, so it needs the right to write.
        call.authorise(Verb::Create, &Scope { kind: Kind::HostEndpoint, namespace: None, name: None })?;
    }

    let registry = &api.registry;
    let is_current = registry.raft().status().has_quorum() && trace::catch_up(api).await;
    let members = members(api, &spec.hosts, spec.all)?;
    let trial = open_trial::read(registry.reader())?
        .map(|trial| (registry.trial_clock().time_left(&trial), trial.value.name))
        .filter(|(left, _)| !left.is_zero())
        .map(|(left, name)| OpenTrial { name, seconds_left: left.as_secs() + 1 });

    // A request about one address gets only the blocks of that address.
    if let Some(address) = spec.address {
        let mut changes = registry.open_trial_changes()?;
        changes.extend(registry.local_rules().changes());
        let status =
            Box::pin(blocks::of_address(api, call, address.to_canonical(), spec.flags, changes, is_current))
                .await?;
        return queries::created(ExposureRequest::KIND, &status);
    }

    let ExpandedChange { changes: preview, on_trial, .. } =
        registry.expand(changes::of_request(&spec.objects, &spec.delete)?)?;
    let mut changes = on_trial.clone();
    changes.extend(preview.clone());
    registry.check_preview(&changes).await?;

    // A preview does not wait for a host that is known to be down.
    let silent = if preview.is_empty() { BTreeSet::new() } else { silent_hosts(api.cluster())? };
    let request = ServicesQuestion {
        nodes: members
            .iter()
            .map(|member| member.name.clone())
            .filter(|name| !silent.contains(name))
            .collect(),
        ssh: spec.ssh,
        inventory: true,
        preview: !preview.is_empty(),
        revision: registry.reader().revision().0,
    };
    let (stored, mut replies) = tokio::join!(registry.policy(), ask(api, request));
    let stored = stored?;

    // Begin the entry of each host with what the store knows about it.
    let mut expired = expired_protection::by_host(registry)?;
    let mut hosts = Vec::new();
    for member in &members {
        hosts.push(HostExposure {
            name: member.name.clone(),
            expired_trial: expired.remove(&member.name),
            nat_addresses: match stored.policy.visibility(&member.name) {
                Visibility::Translated(addresses) => addresses.into_iter().collect(),
                Visibility::Direct(_) | Visibility::Relayed => Vec::new(),
            },
            relay: member.relay,
            ..HostExposure::default()
        });
    }

    let is_full = spec.flags.full;
    let is_overview = !is_full && (hosts.len() != 1 || spec.all);
    let is_about_one_host = hosts.len() == 1;
    let detail = if is_overview {
        if preview.is_empty() { Detail::WithoutRules } else { Detail::WithPaths }
    } else if spec.tiers {
        Detail::WithTiers
    } else {
        Detail::WithRules
    };
    let lists = ages::all(registry)?;
    let has_left_open = api.cluster().removed && left_open::is_set(&api.cluster().data_dir);
    let (registry, changed_keys) = (registry.clone(), changes.keys().map(|key| key.path().into()).collect());
    let has_tables = spec.flags.access;
    let has_remarks = has_tables || spec.flags.remarks;

    // Evaluate the policy for each host, on a thread for calculations.
    let status = queries::calculate(move |may_continue| {
        let changed = (!changes.is_empty()).then(|| stored.policy.with_changes(changes));
        let prepared = changed.as_ref().unwrap_or(&stored.policy);
        let with_trial =
            (!preview.is_empty() && !on_trial.is_empty()).then(|| stored.policy.with_changes(on_trial));
        let policy = Policy {
            stored: &stored.policy,
            before_preview: with_trial.as_ref().unwrap_or(&stored.policy),
            changed: prepared,
            trial: trial.as_ref(),
            preview,
            is_current,
            detail,
            has_tables,
            needs: has_remarks.then(|| UnmetNeeds::find(prepared)),
            port: spec.port,
            time_for_tables: Cell::new(TABLES_TIME_MAX),
            may_continue,
        };

        if is_full {
            policy.describe_first(&mut hosts, &mut replies);
        } else {
            for host in hosts.iter_mut().take_while(|_| may_continue()) {
                policy.describe(host, replies.remove(&host.name));
            }
        }

        let (blocks, more_blocks) =
            if has_left_open { (Vec::new(), 0) } else { blocks::first(&registry, prepared, &changed_keys)? };
        Ok::<_, ApiError>(ExposureStatus {
            revision: stored.revision.0,
            hosts,
            is_full,
            blocks,
            more_blocks,
            never_blocked: spared::never_blocked(registry.reader())?.all().iter().map(net_text).collect(),
            lists,
            trial,
        })
    });
    let mut status = status.await??;

    let has_details = is_full || is_about_one_host;
    for host in status.hosts.iter_mut().filter(|host| has_details && host.name == api.cluster().node_name) {
        host.alarms.extend(own_alarms(api)?);
    }
    for host in &mut status.hosts {
        host.problems.extend(host.alarms.iter().map(Message::to_string));
    }

    if spec.audit && has_details {
        audit::add(api, &mut status.hosts, status.revision).await?;
    }
    if spec.flags.blocks {
        off_runtime(|| blocks::add_origins(api, &mut status.blocks))?;
    }
    queries::created(ExposureRequest::KIND, &status)
}

/// The alarms of this node that concern the protection of its host.
fn own_alarms(api: &Api) -> Result<Vec<Message>, ApiError> {
    let cluster = api.cluster();

    let mut alarms = others_with_lost_changes(api)?;
    alarms.extend(cluster.entry.as_ref().and_then(Entry::refusal).map(Message::from));
    for alarm in [
        lost_data::ALARM,
        periodic_snapshots::ALARM,
        readmission::ALARM,
        replaced_host::ALARM,
        taken_ports::ALARM,
        taken_ports::SHARED_ALARM,
    ] {
        alarms.extend(cluster.alarms.messages_of(alarm));
    }
    alarms.extend(readmission::describe_removal(cluster));
    Ok(alarms)
}

/// The alarms about other hosts that have enforced changes which the store has lost. If this server was reverted to an older state, nothing
/// on its own host shows that. Only a leader has the reports of the others at hand.
fn others_with_lost_changes(api: &Api) -> Result<Vec<Message>, ApiError> {
    let cluster = api.cluster();
    if !cluster.records.raft().status().is_leader() {
        return Ok(Vec::new());
    }

    let mut others = cluster.records.members_local()?;
    others.retain(|member| member.id != cluster.member);
    Ok(lost_changes::alarms(&others, &cluster.reports.hosts()).into_iter().map(|alarm| alarm.text).collect())
}

/// The members named in `hosts`, or all members if `all` is set. With neither, only this member.
pub(crate) fn members(api: &Api, hosts: &BTreeSet<String>, all: bool) -> Result<Vec<MemberRecord>, ApiError> {
    let cluster = api.cluster();
    let mut members = cluster.records.members_local()?;
    // A removed node has no record, but its host still has a state.
    if cluster.removed && members.iter().all(|member| member.name != cluster.node_name) {
        members.push(MemberRecord::new(cluster.member, &cluster.node_name, OffsetDateTime::UNIX_EPOCH));
    }

    let names = BTreeSet::from_iter(members.iter().map(|member| &member.name));
    if let Some(unknown) = hosts.iter().find(|name| !names.contains(name)) {
        let message = Message::from(format!("no member has the name {unknown}; "))
            .mention("status --all")
            .then(" lists them");
        return Err(Status::bad_request(message).into());
    }
    let is_own = |name: &String| hosts.is_empty() && *name == cluster.node_name;
    members.retain(|member| all || hosts.contains(&member.name) || is_own(&member.name));
    members.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    Ok(members)
}

/// The policy that a request is about.
struct Policy<'a> {
    stored: &'a PreparedPolicy,
    /// The policy with which a preview is compared. It has the open trial, as the first state of a plan has.
    before_preview: &'a PreparedPolicy,
    /// The stored policy with the open trial and the preview.
    changed: &'a PreparedPolicy,
    trial: Option<&'a OpenTrial>,
    /// The objects of the request.
    preview: Changes,
    /// Whether a leader has confirmed that this member has all changes.
    is_current: bool,
    detail: Detail,
    /// Whether each host gets its table of access.
    has_tables: bool,
    /// What the rules lack, if the hosts get remarks.
    needs: Option<UnmetNeeds<'a>>,
    /// A port whose rows each table keeps, and whose sockets get a remark.
    port: Option<u16>,
    /// The time that remains for the access tables of the remaining hosts.
    time_for_tables: Cell<Duration>,
    may_continue: &'a dyn Fn() -> bool,
}

impl Policy<'_> {
    /// Describes as many of the hosts as fit into one response, and removes the others. The first host always fits.
    fn describe_first(&self, hosts: &mut Vec<HostExposure>, replies: &mut BTreeMap<String, ServicesReply>) {
        let start = Instant::now();
        let mut rules = 0;

        let last = hosts.iter_mut().position(|host| {
            self.time_for_tables.set(TABLES_TIME_MAX);
            self.describe(host, replies.remove(&host.name));

            for endpoint in &host.exposure.endpoints {
                rules += endpoint.rules.len() + endpoint.outgoing.len();
            }
            rules >= FULL_RULES_MAX || start.elapsed() >= FULL_TIME_MAX
        });
        hosts.truncate(last.map_or(usize::MAX, |last| last + 1));
    }

    /// Adds the answer of a host, and what the policy means for its services.
    fn describe(&self, host: &mut HostExposure, reply: Option<ServicesReply>) {
        host.answered = reply.is_some();
        let ServicesReply {
            services,
            problems,
            open_interfaces,
            ssh_ports,
            state,
            coverage,
            interfaces,
            inventory,
            local_rules,
            loopback_ports: _,
            recursive_resolvers,
            cluster_ports,
            uptime: _,
        } = reply.unwrap_or_default();
        host.problems = problems;
        host.open_interfaces = open_interfaces;
        host.ssh_ports = ssh_ports;
        host.recursive_resolvers = recursive_resolvers;

        // A host does not enforce the open trial if it has refused it, or has restarted since.
        let has_no_trial = state.as_ref().is_some_and(|state| state.trial.is_none());
        let policy = if has_no_trial && self.preview.is_empty() { self.stored } else { self.changed };

        // Add what only the host knows: the ports of its node, and its local rules.
        let with_ports = cluster_ports.and_then(|ports| policy.with_cluster_ports(&host.name, &ports));
        let policy = with_ports.as_ref().unwrap_or(policy);
        let local = local_rules::decode(&local_rules);
        let with_local = (!local.is_empty()).then(|| policy.with_changes(local.clone()));
        let policy = with_local.as_ref().unwrap_or(policy);

        let inventory = inventory.map(Inventory::bounded).filter(Inventory::has_routes);
        if let Some(inventory) = &inventory
            && matches!(self.detail, Detail::WithRules | Detail::WithTiers)
        {
            host.followed_names.clone_from(&inventory.followed);
            host.addresses = inventory.network.addresses();
            host.addresses.retain(|name, addresses| name != LOOPBACK && !addresses.is_empty());
        }
        host.exposure = match &inventory {
            Some(inventory) if self.preview.is_empty() => {
                Exposure::new(policy, &host.name, inventory, self.detail)
            }
            Some(inventory) => {
                let before = (!local.is_empty()).then(|| self.before_preview.with_changes(local));
                let before = before.as_ref().unwrap_or(self.before_preview);
                Exposure::of_change(Some(before), policy, &host.name, inventory, self.detail)
            }
            None => Exposure::of_ports(policy, &host.name, &services, self.detail),
        };

        // A host that has not answered does not say whether it enforces the trial.
        let mut state = state.unwrap_or_else(|| HostState {
            trial: self.trial.map(|trial| trial.name.clone()),
            ..host.state()
        });

        // Calculate the protection and its gaps again, with the endpoints of the preview.
        if let Some(mut coverage) = coverage {
            coverage.change_endpoints(&host.name, &self.preview, &interfaces);
            coverage.ignores_ipv6 = host.exposure.ignores_ipv6;
            // The preview can close the gaps that these problems describe.
            host.problems.retain(|problem| state.gaps.iter().all(|gap| gap.message != *problem));
            let HostState { protection, gaps, .. } = coverage.state();
            state = HostState { protection, gaps, ..state };
            host.problems.extend(services::problems(&state));
        }
        state.policy_may_be_old |= !self.is_current;
        if state.protection == Protection::Disarmed {
            // No packet meets the tiers.
            host.exposure.tiers.clear();
        }
        if let Some(inventory) = &inventory
            && state.may_ignore_policy()
        {
            host.exposure.ignore_policy(policy, &host.name, inventory, self.detail);
        }

        // A preview can replace the rules that these problems are about.
        let drop_problems = std::mem::take(&mut state.drop_problems);
        if self.preview.is_empty() {
            // The host reports a predicted problem only after some seconds.
            let predicted = inventory.as_ref().map(|own| policy.predicted_problems(&host.name, &own.network));
            host.add_drop_problems(policy, &with_predicted(drop_problems, predicted.unwrap_or_default()));
        }
        host.set_state(state);

        let table = self.has_tables.then(|| self.table(policy, host, inventory.as_ref()));
        if let (Some(needs), Some(inventory)) = (&self.needs, &inventory) {
            host.remarks = host_remarks(needs, &host.name, inventory, table.as_ref(), self.port);
        }
        host.access = table.map(|table| self.with_wanted_rows(table));

        if self.has_tables
            && matches!(self.detail, Detail::WithRules)
            && let Some(protected) = policy.as_if_protected(&host.name)
        {
            host.future_endpoint =
                Exposure::of_ports(&protected, &host.name, &[], self.detail).endpoints.pop();
        }
    }

    /// Who can reach what on a host. The table has no rows if the rules in its kernel are not known.
    fn table(
        &self,
        policy: &PreparedPolicy,
        host: &HostExposure,
        inventory: Option<&Inventory>,
    ) -> AccessTable {
        let unknown = |cause| AccessTable { rows: Vec::new(), unknown: BTreeSet::from([cause]) };
        let state = host.state();

        let deadline = Instant::now() + self.time_for_tables.get();
        let has_time = || (self.may_continue)() && Instant::now() < deadline;

        let table = if !host.answered {
            unknown(Unknown::SilentHost)
        } else if !has_time() {
            unknown(Unknown::LimitReached)
        } else if state.has_gap(GapKind::Disarmed) || state.has_gap(GapKind::Disabled) {
            AccessTable::without_enforcement(policy, &host.name, inventory, &has_time)
        } else if state.may_ignore_policy() || state.has_gap(GapKind::LostChanges) {
            unknown(Unknown::OtherRules)
        } else {
            AccessTable::new(policy, &host.name, inventory, &has_time)
        };
        self.time_for_tables.set(deadline.saturating_duration_since(Instant::now()));
        table
    }

    /// In a response about several hosts, keeps only the rows with a server, the requested port and "all other ports". All rows of all
    /// hosts together can be millions.
    fn with_wanted_rows(&self, mut table: AccessTable) -> AccessTable {
        if matches!(self.detail, Detail::WithoutRules | Detail::WithPaths) {
            let is_wanted = |ports: &Ports| match *ports {
                Ports::Range { first, last, .. } => {
                    self.port.is_some_and(|port| (first..=last).contains(&port))
                }
                _ => matches!(ports, Ports::AllOthers { .. }),
            };
            table.rows.retain(|row| row.has_server() || is_wanted(&row.target.ports));
        }
        table
    }
}
