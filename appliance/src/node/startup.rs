//! Starts all parts of a node. The order of the steps in [`start`] matters:
//!
//! - The last enforced policy is restored first, because every later step can fail or wait.
//! - The listeners are bound before the store is opened, but accept no connections until the end. A second node is
//!   noticed early, and early clients wait instead of being refused.
//! - Only a join, or the replacement of lost data, waits for other members.
//! - Enforcement starts before the API: it must not wait for clients. The kernel keeps the last ruleset until the
//!   node knows the whole current state.
//!
//! The node can stop, or crash, at any step. The next start finds a consistent state.

use std::sync::Arc;
use std::time::{Duration, Instant};

use appliance_agent::connections::local::LocalConnections;
use appliance_agent::enforce::enforcer::{Enforcer, EnforcerContext};
use appliance_agent::enforce::history_guard::OwnMember;
use appliance_agent::live_trace::local::LocalTracer;
use appliance_agent::questions;
use appliance_cluster::data_dir::node_identity::{self, NodeIdentity};
use appliance_cluster::data_dir::{DataDir, hardware};
use appliance_cluster::housekeeping_clock::HousekeepingClock;
use appliance_cluster::join::client::JoiningNode;
use appliance_cluster::join::switch;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::members::silence_clock::SilenceClock;
use appliance_cluster::peers::entry::Entry;
use appliance_cluster::peers::own_addresses::OwnAddresses;
use appliance_cluster::peers::peers_file;
use appliance_cluster::pki::keyring::{Keyring, KeyringError, KeyringOptions};
use appliance_cluster::pki::node_keys::{NodeSubject, Rights};
use appliance_cluster::records::record_store::{self, RecordStore};
use appliance_cluster::records::{self, MemberRecord, author};
use appliance_cluster::recovery::{recover, reseed, unused_cluster};
use appliance_cluster::restart::{self, Restart};
use appliance_cluster::running::member::{Member, MemberError, MemberOptions, OpenMember};
use appliance_cluster::running::own_record;
use appliance_cluster::status::alarms::Alarms;
use appliance_cluster::status::node_reports::NodeReports;
use appliance_cluster::tasks::{Lifetime, Tasks};
use appliance_cluster::{VERSION, host};
use appliance_registry::default_content;
use appliance_registry::parallel::off_runtime;
use appliance_registry::registry::Registry;
use appliance_resources::{AnyResource, Kind};
use appliance_server::listen::unavailable::UnavailableResponder;
use appliance_storage::Reader;
use sd_notify::NotifyState;
use time::OffsetDateTime;
use tokio::sync::watch;

use crate::config::Config;
use crate::node::listeners::{Listeners, is_restricted};
use crate::node::running_node::{ApiServers, BoxError, Ending, RunningNode};
use crate::node::signals::{Signals, StopRequest};
use crate::node::start_mode::{self, StartMode, StartModeError};
use crate::node::{default_objects, failed_start, logging, port_alarms, refused_joins, systemd, tasks};
use crate::version;

/// Between two attempts to create the default objects.
const DEFAULT_OBJECTS_PAUSE: Duration = Duration::from_secs(1);

/// Threads for blocking calls, such as opening the store.
const BLOCKING_THREADS_MAX: usize = 8;

/// Time limit for tasks that still run when the node has stopped.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a node until it stops.
pub(crate) fn run(config: Config) -> Result<Ending, BoxError> {
    #[cfg(target_env = "gnu")]
    super::allocator::configure();
    restart::restore_process_name();
    logging::start(config.log.clone());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(config.worker_threads)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_name("appliance")
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start the runtime: {error}"))?;

    let cannot_listen = |error| format!("cannot listen for signals: {error}");
    let mut signals = runtime.block_on(async { Signals::listen() }).map_err(cannot_listen)?;
    let stop = StopRequest::listen().map_err(cannot_listen)?;

    let result = runtime.block_on(start_and_run(config, &mut signals));
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);

    match result {
        Ok(Ending::Restart) if stop.has_arrived() => Ok(Ending::Stop),
        result => result,
    }
}

async fn start_and_run(config: Config, signals: &mut Signals) -> Result<Ending, BoxError> {
    // This task is not among the watched ones, because systemd stops the node if it ends.
    tokio::spawn(systemd::feed_watchdog());
    let started = tokio::select! {
        started = start(config.clone()) => started,
        signal = signals.next() => {
            tracing::info!("{signal} during the start: stopping; the kernel keeps its rules");
            return Ok(Ending::Stop);
        }
    };

    match started {
        Ok(Some(running)) => running.run(signals).await,
        Ok(None) => Ok(Ending::Restart),
        Err(error) => {
            failed_start::clean_up(&config, &error.to_string()).await;
            Err(error)
        }
    }
}

/// Starts all parts in order. Returns `None` if the data is damaged: the next start replaces it.
async fn start(config: Config) -> Result<Option<Box<RunningNode>>, BoxError> {
    let start_time = Instant::now();
    log_settings(&config);
    host::raise_open_files();
    // Enforce the last rules, then take the data directory and the ports.
    let was_open = Enforcer::restore_last_ruleset(config.enforcer()).await;
    let kernel = Enforcer::check(config.enforcer())?;

    let (data_dir, mode) = open_data_dir(&config).await?;
    let mut listeners = Listeners::bind(&config, &data_dir).await?;
    // Now no other node enforces on this host, and changes by others in its table can be reverted.
    let last_ruleset = Enforcer::keep_last_ruleset(config.enforcer(), &data_dir).await;
    // Find out which member of which cluster this node is.
    let addresses = listeners.addresses(&config, mode.recorded_hosts(data_dir.path()));
    let mut identity = enter_mode(mode, &config, &data_dir, &listeners, &addresses).await?;
    listeners.close_unneeded(&data_dir);
    if identity.removed {
        tracing::warn!(
            "the cluster has removed this host; it keeps its last rules. To join again: appliance join"
        );
    }

    // Open the store, and start Raft.
    let mut tasks = Tasks::default();
    let bound = listeners.bound();
    let started = start_member(&config, &data_dir, &identity, &addresses, &mut listeners, &mut tasks).await;
    let (mut member, cluster) = match started {
        Err(error) if error.downcast_ref().is_some_and(MemberError::is_data_loss) => {
            return request_reseed(&data_dir, &identity, error);
        }
        started => started?,
    };

    let Listeners { socket, network, missing, .. } = listeners;
    port_alarms::report_missing(&cluster, &config, &missing);
    let shared_ports = port_alarms::watch_shared(cluster.clone(), config.clone(), bound);
    tasks.spawn_with("shared ports", Lifetime::Finite, shared_ports);

    // Start the enforcement of the stored policy.
    let registry = Registry::new(member.raft.clone(), member.reader.clone());
    let registry = if cluster.restricted { registry.on_restricted_host() } else { registry };
    registry.local_rules().open(&config.run_dir);
    let tracer = LocalTracer::new(&identity.node_name);
    let context = EnforcerContext {
        settings: config.enforcer(),
        data_dir: &data_dir,
        member: OwnMember {
            cluster_id: &identity.cluster_id,
            id: identity.member_id,
            name: &identity.node_name,
        },
        always_open: cluster.always_open.clone(),
        removed: identity.removed,
        reports: &cluster.reports,
        alarms: &cluster.alarms,
        tracer: &tracer,
        dns: Default::default(),
        kernel,
        listing: last_ruleset.release().await,
    };
    let enforcer = Enforcer::start(&context, &registry, &mut tasks);

    // Prepare the default objects, and answer the queries of other members about this host.
    let mut objects = default_objects::objects(&identity.cluster_id, &identity.node_name, &addresses.hosts());
    objects.retain(|object| !cluster.restricted || object.kind() == Kind::Node);
    let connections = LocalConnections {
        registry: registry.clone(),
        node_name: identity.node_name.clone(),
        always_open: context.always_open.clone(),
        report: enforcer.report(),
        dns: enforcer.dns.clone(),
    };
    if let Some(asked) = member.questions.take() {
        tasks.spawn(
            "questions",
            questions::run(
                asked,
                connections.clone(),
                tracer,
                enforcer.traffic.clone(),
                enforcer.files.clone(),
            ),
        );
    }

    let is_existing_cluster = identity.has_log || identity.joined.is_some();
    if is_existing_cluster {
        // An existing cluster may have no leader now, and the start does not wait for one.
        let creation = retry_default_objects(cluster.clone(), registry.clone(), objects.clone());
        tasks.spawn_with("default objects", Lifetime::Finite, creation);
    } else {
        create_default_objects(&cluster, &registry, objects.clone()).await?;
        own_record::write_first(&cluster, &addresses).await;
    }
    if !identity.has_log {
        identity = identity.with_log();
        node_identity::save(data_dir.path(), &identity)?;
    }

    // Start the background tasks. A removed node runs only some of them.
    member.start_tasks(&cluster, &mut tasks);
    tasks::of_store(&mut tasks, &config, &cluster, &registry);
    tasks::of_identity(&mut tasks, &cluster, &identity);
    if !identity.removed {
        tasks::of_member(&mut tasks, &config, &cluster, &identity, addresses.peer_port);
        tasks::of_policy(&mut tasks, &config, &cluster, connections, was_open);
    }

    tasks.spawn("heap trimming", super::allocator::trim_after_growth());

    // Serve the API, and tell systemd that the node is ready.
    let listening = match &network {
        Some(network) => format!("{} and https://{}", socket.path().display(), network.address()),
        None if cluster.restricted => {
            format!("{} only, because this host is restricted", socket.path().display())
        }
        None => format!("{} only", socket.path().display()),
    };
    let servers = ApiServers::start(
        socket,
        network,
        &registry,
        cluster.clone(),
        &enforcer,
        config.join_settings(addresses),
        objects,
    );
    systemd::notify(NotifyState::Ready);
    tracing::info!(
        "node {} serves on {listening}, {:.0?} after its start",
        identity.node_name,
        start_time.elapsed()
    );
    Ok(Some(Box::new(RunningNode { member, enforcer, servers, tasks, cluster, identity, data_dir })))
}

/// Locks the data directory, and decides how the node starts.
async fn open_data_dir(config: &Config) -> Result<(DataDir, StartMode), BoxError> {
    let data_dir = DataDir::open(&config.data_dir)?;
    switch::finish(&data_dir)?;
    recover::at_start(data_dir.path(), config.force_new_cluster).await?;
    mark_unused_cluster(config, &data_dir);
    unused_cluster::finish(&data_dir)?;

    let checked = async {
        let mode = StartMode::choose(config, &data_dir)?;
        start_mode::check_join(config, &data_dir, &mode).await?;
        Ok(mode)
    };
    let mode = match checked.await {
        Ok(mode) => mode,
        Err(error) => {
            start_mode::report_refusal(config, &data_dir, &error).await;
            return Err(after_pause(config, error).await);
        }
    };
    if matches!(mode, StartMode::NewCluster(_)) {
        Enforcer::check_not_enforcing(config.enforcer()).await?;
    }
    Ok((data_dir, mode))
}

/// Lets the settings `join` and `token` apply to a node that has nothing to lose. After an error, the node keeps its cluster.
fn mark_unused_cluster(config: &Config, data_dir: &DataDir) {
    let (Some(_), Some(token)) = (&config.join, &config.token) else { return };
    let has_objects = |identity: &NodeIdentity, reader: &Reader| {
        let defaults = default_objects::objects(&identity.cluster_id, &identity.node_name, &[]);
        // If the comparison fails, the node counts as having objects, so it keeps its cluster.
        !default_content::differences(reader, &defaults).is_ok_and(|objects| objects.is_empty())
    };

    if let Err(error) = off_runtime(|| unused_cluster::mark(data_dir, token, has_objects)) {
        tracing::warn!(
            "cannot check whether this node has rules of its own, so it keeps its cluster: {error}"
        );
    }
}

/// Passes the error on. For a refused join, it first saves the reason and pauses.
async fn after_pause(config: &Config, error: StartModeError) -> BoxError {
    if error.is_refused_join() {
        failed_start::leave_reason(config, &error.to_string());
        refused_joins::pause(config, &error.to_string()).await;
    }
    error.into()
}

/// Returns the identity of the node. A new node joins or forms its cluster here.
async fn enter_mode(
    mode: StartMode,
    config: &Config,
    data_dir: &DataDir,
    listeners: &Listeners,
    addresses: &OwnAddresses,
) -> Result<NodeIdentity, BoxError> {
    let name = mode.node_name().to_owned();
    let progress = watch::Sender::default();
    let unavailable = UnavailableResponder {
        socket: &listeners.socket,
        network: listeners.network.as_ref(),
        data_dir: data_dir.path(),
        reason: progress.subscribe(),
    };
    let (peer, api) = (addresses.peer().borrow().clone(), addresses.api());
    let replica_only = config.replica_only;
    let joiner = JoiningNode {
        data_dir: data_dir.path(),
        name: &name,
        peer,
        api,
        replica_only,
        listener: listeners.peer.as_ref(),
        progress,
    };
    let entering = async {
        match mode.apply(config, &joiner).await {
            Ok(identity) => Ok(identity),
            Err(error) => {
                joiner.progress.send_replace(format!("this host waits to join its cluster: {error}").into());
                Err(after_pause(config, error).await)
            }
        }
    };
    let identity = unavailable.during(entering).await?;

    refused_joins::clear(config);
    failed_start::clear(config);
    tracing::info!("member {} of cluster {}", identity.member_id, identity.cluster_id);
    Ok(identity)
}

/// Opens the store, the keys and the log, and starts Raft.
async fn start_member(
    config: &Config,
    data_dir: &DataDir,
    identity: &NodeIdentity,
    addresses: &OwnAddresses,
    listeners: &mut Listeners,
    tasks: &mut Tasks,
) -> Result<(Member, ClusterHandle), BoxError> {
    let saves_memory = is_restricted(data_dir);
    if saves_memory {
        super::allocator::prefer_compact_heap();
    }

    let open = OpenMember::open(&config.raft(), data_dir, identity, saves_memory).await?;
    let keyring = Arc::new(open_keyring(data_dir, identity, addresses, &open.reader())?);
    let reports = NodeReports::new(&config.run_dir, identity.member_id);
    let options = MemberOptions {
        data_dir,
        identity,
        addresses: addresses.clone(),
        site: config.site.clone().unwrap_or_default(),
        ports: listeners.ports(),
        is_restricted: is_restricted(data_dir),
        has_moved: hardware::has_moved(data_dir.path(), identity.member_id, &host::hardware_addresses()),
        keyring: &keyring,
        replica_keepalive: config.replica_keepalive,
        reports: reports.clone(),
        listener: listeners.peer.take(),
    };
    let member = Member::start(open, options, tasks).await?;
    let api_port = listeners.api_address().map(|address| address.port());
    let cluster = cluster_handle(config, data_dir, identity, &member, keyring, reports, api_port);
    Ok((member, cluster))
}

/// Asks the next start to replace damaged data by a copy from the other members. Without other members, the damage is
/// an error.
fn request_reseed(
    data_dir: &DataDir,
    identity: &NodeIdentity,
    error: BoxError,
) -> Result<Option<Box<RunningNode>>, BoxError> {
    if identity.removed || peers_file::load_others(data_dir.path(), identity).is_empty() {
        return Err(error);
    }
    tracing::error!("a new copy is fetched from the other members, because of this error: {error}");
    reseed::request(data_dir.path(), &error.to_string())?;
    Ok(None)
}

fn log_settings(config: &Config) {
    tracing::info!("appliance {} ({}, {}) on {}", VERSION, version::COMMIT, version::TARGET, host::kernel());
    config.describe().for_each(|line| tracing::info!("{line}"));
    for variable in &config.unknown_variables {
        tracing::warn!("environment variable {variable} is not a setting and is ignored");
    }
}

fn open_keyring(
    data_dir: &DataDir,
    identity: &NodeIdentity,
    addresses: &OwnAddresses,
    reader: &Reader,
) -> Result<Keyring, BoxError> {
    let NodeIdentity { cluster_id, member_id, node_name, has_log, .. } = identity;
    let hosts = addresses.hosts();
    let own = record_store::get_local::<MemberRecord>(reader, &records::member_key(*member_id))
        .map_err(KeyringError::from)?;
    let options = KeyringOptions {
        data_dir: data_dir.path(),
        cluster_id,
        subject: NodeSubject::new(identity.cluster_number(), member_id.0, node_name, &hosts),
        rights: own.map(|own| Rights::from(&own.value)),
        formed: *has_log,
        joined: identity.joined.is_some(),
        server: addresses.server(),
    };
    let record = record_store::get_local(reader, &records::ca_key()).map_err(KeyringError::from)?;
    let keyring = Keyring::open(options, record.as_ref(), OffsetDateTime::now_utc())?;
    if keyring.keys().borrow().admin.is_some() {
        tracing::info!("kubeconfig of the administrator is {}", keyring.kubeconfig().display());
    }
    Ok(keyring)
}

fn cluster_handle(
    config: &Config,
    data_dir: &DataDir,
    identity: &NodeIdentity,
    member: &Member,
    keyring: Arc<Keyring>,
    reports: NodeReports,
    api_port: Option<u16>,
) -> ClusterHandle {
    ClusterHandle {
        records: RecordStore::new(member.raft.clone(), member.reader.clone()),
        keyring,
        alarms: Alarms::default(),
        silence_clock: SilenceClock::default(),
        housekeeping_clock: HousekeepingClock::new(member.reader.clone()),
        reports,
        transport: member.transport_status(),
        entry: Entry::load(data_dir.path(), identity),
        cluster_id: identity.cluster_id.clone(),
        recovered_from: identity.recovered_from.clone(),
        member: identity.member_id,
        node_name: identity.node_name.clone(),
        restart: Restart::default(),
        tick: config.heartbeat_interval,
        replace_after: config.replace_lost_voters_after,
        replica_only: config.replica_only,
        site: config.site.clone().unwrap_or_default(),
        hardware: host::hardware_addresses().pop_first().unwrap_or_default(),
        removed: identity.removed,
        restricted: member.is_restricted(),
        api_port,
        always_open: member.directory.published.always_open.subscribe(),
        data_dir: data_dir.path().to_owned(),
    }
}

/// Creates the certificate authority and the objects that every cluster has.
async fn create_default_objects(
    cluster: &ClusterHandle,
    registry: &Registry,
    objects: Vec<AnyResource>,
) -> Result<(), BoxError> {
    let author = || author::node(&cluster.node_name, "a new cluster");
    cluster.keyring.store_new_authority(&cluster.records, author).await?;
    Ok(default_objects::create_all(registry, &cluster.node_name, objects).await?)
}

async fn retry_default_objects(cluster: ClusterHandle, registry: Registry, objects: Vec<AnyResource>) {
    if cluster.removed {
        return;
    }
    while let Err(error) = create_default_objects(&cluster, &registry, objects.clone()).await {
        tracing::debug!("{error}; trying again");
        tokio::time::sleep(DEFAULT_OBJECTS_PAUSE).await;
    }
}
