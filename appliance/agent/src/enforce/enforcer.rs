//! Starts and stops the tasks that enforce policy.
//!
//! ```text
//!   store ──► syncer ──updates──► reconciler ──report──► status writer ──► store
//!                └──────────── refused objects ──────────────┘
//! ```
//!
//! With `--no-enforce` only the status writer runs.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use appliance_cluster::data_dir::{DataDir, layout, left_open};
use appliance_cluster::host;
use appliance_cluster::status::alarms::Alarms;
use appliance_cluster::status::node_reports::NodeReports;
use appliance_cluster::tasks::{Lifetime, Tasks};
use appliance_dataplane::dns::Names;
use appliance_dataplane::foreign_drops::FirstPacket;
use appliance_dataplane::nft::NftError;
use appliance_dataplane::reconciler::Listing;
use appliance_dataplane::rule_renderer::fallback_port;
use appliance_dataplane::saved_ruleset::{self, FALLBACK_FILE, Restored};
use appliance_dataplane::traffic::RuleNames;
use appliance_dataplane::{
    KernelSupport, Options, ProbeError, StartError, TABLE, filtered_endpoints, kernel_features, probe,
    reconciler,
};
use appliance_host::sockets::ssh_server::SshServer;
use appliance_registry::registry::Registry;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::{EnforcementState, LostRules, NodeReportStatus};
use appliance_storage::Fatal;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::connections::local::LocalConnections;
use crate::enforce::guard_files::GuardFiles;
use crate::enforce::history_guard::{HistoryGuard, OwnMember};
use crate::enforce::lost_rules::{LossReporter, LostPolicies};
use crate::enforce::status_writer::StatusWriter;
use crate::enforce::syncer::Syncer;
use crate::enforce::translator::Refusals;
use crate::live_trace::local::LocalTracer;
use crate::traffic::{self, Traffic};
use crate::trials::in_force::{self, TrialInForce};

/// Messages between the syncer and the reconciler. Each message is a batch, and can have a large network set.
const INPUTS_MAX: usize = 8;

/// How long a stop waits for the last record of the enforced changes and policy.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

/// Endpoints that an error message names.
const LISTED_ENDPOINTS_MAX: usize = 8;

/// Why policy cannot be enforced on this host.
#[derive(Debug, thiserror::Error)]
pub enum EnforcerError {
    #[error("cannot enforce policy on this host: {0}; or run only the store and the API with --no-enforce")]
    Probe(#[from] ProbeError),
    #[error("cannot enforce policy on this host: {0}; or run only the store and the API with --no-enforce")]
    Kernel(String),
    #[error(
        "this host already enforces policy in table inet {TABLE} (host endpoints {endpoints}), but its data directory is \
         empty. It stays closed, and after a reboot it may admit only SSH and the cluster. \
         If the data volume is not mounted, mount it. To join a cluster, run \"appliance join\", or \
         start with --join and --token. To restore a backup, run \"appliance \
         snapshot restore\". To open the host and start without the policy, run \"appliance reset --open\". Or \
         run only the store and the API with --no-enforce"
    )]
    AlreadyEnforcing { endpoints: String },
    #[error("cannot find out whether this host already enforces policy: {0}")]
    ReadKernel(NftError),
    #[error("cannot start enforcement: {0}; the kernel keeps its rules")]
    Start(#[from] StartError),
    #[error("cannot read policy from the store: the store failed: {0}; the kernel keeps its rules")]
    Sync(#[from] Fatal),
    #[error("{part} ended unexpectedly: {reason}; the kernel keeps its rules")]
    Ended { part: &'static str, reason: String },
}

/// The settings that enforcement needs before the store is open.
#[derive(Clone, Copy)]
pub struct EnforcerSettings<'a> {
    /// Whether to enforce policy on this host.
    pub enforce: bool,
    /// The nft program.
    pub nft: &'a Path,
    pub data_dir: &'a Path,
    pub run_dir: &'a Path,
    /// Where the boot unit finds rules without the data directory.
    pub boot_folder: Option<&'a Path>,
    pub traffic: traffic::Settings,
}

impl EnforcerSettings<'_> {
    pub fn guard_files(&self) -> GuardFiles {
        GuardFiles::new(self.data_dir, self.run_dir, self.nft)
    }

    /// The lifetime of a task that returns after the last report. Without enforcement, there is only one report.
    pub fn report_lifetime(&self) -> Lifetime {
        if self.enforce { Lifetime::Endless } else { Lifetime::Finite }
    }
}

/// What the enforcer needs to know about the node.
pub struct EnforcerContext<'a> {
    pub settings: EnforcerSettings<'a>,
    pub data_dir: &'a DataDir,
    pub member: OwnMember<'a>,
    /// Connections of the cluster that policy must not close.
    pub always_open: watch::Receiver<AlwaysOpen>,
    /// Whether this member was removed from its cluster, so that its own copy of the policy is the newest it can get.
    pub removed: bool,
    pub reports: &'a NodeReports,
    pub alarms: &'a Alarms,
    /// Passes the commands of live traces to the dataplane.
    pub tracer: &'a LocalTracer,
    /// Receives the addresses of DNS names.
    pub dns: Names,
    /// The result of [`Enforcer::check`].
    pub kernel: KernelSupport,
    /// The result of [`LastRulesetGuard::release`].
    pub listing: Option<Listing>,
}

/// The running tasks.
pub struct Enforcer {
    enforcement: Enforcement,
    report: watch::Receiver<NodeReportStatus>,
    pub traffic: Traffic,
    pub dns: Names,
    /// The record of what this host has enforced.
    pub files: GuardFiles,
    /// The trial that this host enforces.
    pub trial: watch::Receiver<Option<Arc<TrialInForce>>>,
}

/// While this exists, the last ruleset stays in force and changes by others are undone.
pub struct LastRulesetGuard {
    task: Option<JoinHandle<Option<Listing>>>,
    release: DropGuard,
}

impl LastRulesetGuard {
    /// Stops the guard, and returns the table that it has found in the kernel. A transaction that has started is completed or has no
    /// effect.
    pub async fn release(self) -> Option<Listing> {
        drop(self.release);
        self.task?.await.ok()?
    }
}

enum Enforcement {
    Off,
    On {
        /// Dropping it stops the reconciler.
        running: DropGuard,
        syncer: JoinHandle<Result<(), Fatal>>,
        reconciler: JoinHandle<Result<(), StartError>>,
        /// Writes the files of the [`HistoryGuard`].
        recorder: JoinHandle<()>,
    },
}

impl Enforcer {
    /// Checks that nft works and may be used, unless enforcement is off. Returns what the kernel supports.
    pub fn check(settings: EnforcerSettings<'_>) -> Result<KernelSupport, EnforcerError> {
        let mut missing = Vec::new();
        if settings.enforce {
            let version = probe(settings.nft)?;
            tracing::info!("nft is {version}");
            for (feature, _) in kernel_features(settings.nft).into_iter().filter(|(_, is_there)| !is_there) {
                missing.push(feature);
                // `needed_by` names what an optional feature is for. A feature without it is required.
                match feature.needed_by {
                    None => return Err(EnforcerError::Kernel(feature.problem())),
                    Some(_) => tracing::warn!("{}", feature.problem()),
                }
            }
        } else {
            tracing::warn!("enforcement is off (--no-enforce): the firewall of this host is not changed");
        }
        Ok(KernelSupport::without(&missing))
    }

    /// Loads the last enforced ruleset if our table is missing or empty.
    ///
    /// This is the first step of a start, because later steps can fail or wait for a long time. An existing table is
    /// not changed: another process may be using it, since the data directory is not locked yet. Returns whether the host was open.
    pub async fn restore_last_ruleset(settings: EnforcerSettings<'_>) -> bool {
        if !settings.enforce {
            return false;
        }
        let saved = settings.data_dir.join(layout::DATAPLANE);
        let folders = Vec::from_iter([saved.as_path()].into_iter().chain(settings.boot_folder));
        let restored = saved_ruleset::restore(settings.nft, &folders, TABLE).await;
        match &restored {
            Ok(Restored::NotNeeded) => {
                tracing::info!("the kernel has our policy; it stays in force until the store is read")
            }
            Ok(Restored::MissingTable) => {
                tracing::info!("the kernel had no policy; the last enforced ruleset is in force again")
            }
            Ok(Restored::EmptyTable) => {
                tracing::warn!(
                    "another program emptied or disabled our table; the last enforced ruleset is in force again"
                )
            }
            Ok(Restored::NothingSaved) => tracing::info!("no policy has been enforced on this host yet"),
            Err(error) => tracing::error!("cannot load the last enforced ruleset: {error}"),
        }
        matches!(restored, Ok(Restored::MissingTable | Restored::EmptyTable))
    }

    /// Refuses to form a new cluster on a host that already enforces policy, whose data volume is probably not mounted. The history guard
    /// would keep the host closed, but the node would write its changes below the mount point, where they are hidden later.
    pub async fn check_not_enforcing(settings: EnforcerSettings<'_>) -> Result<(), EnforcerError> {
        if !settings.enforce {
            return Ok(());
        }
        let mut filtered =
            filtered_endpoints::in_kernel(settings.nft, TABLE).await.map_err(EnforcerError::ReadKernel)?;
        // Even a damaged fallback proves that nobody has opened this host.
        if filtered.is_empty()
            && settings.boot_folder.is_some_and(|folder| folder.join(FALLBACK_FILE).exists())
        {
            filtered.insert("unknown".to_owned());
        }
        if filtered.is_empty() {
            return Ok(());
        }

        let mut endpoints: Vec<String> = filtered.into_iter().collect();
        if endpoints.len() > LISTED_ENDPOINTS_MAX {
            let more = endpoints.len() - LISTED_ENDPOINTS_MAX;
            endpoints.truncate(LISTED_ENDPOINTS_MAX);
            endpoints.push(format!("{more} more"));
        }
        Err(EnforcerError::AlreadyEnforcing { endpoints: endpoints.join(", ") })
    }

    /// Keeps the last ruleset in force and undoes changes by others, until the returned value is released or dropped.
    /// Used while the node waits for other members or opens its store.
    pub async fn keep_last_ruleset(settings: EnforcerSettings<'_>, data_dir: &DataDir) -> LastRulesetGuard {
        // A repair loads the saved ruleset, so that must be the one in the kernel.
        if settings.enforce
            && let Err(error) = settings.guard_files().complete_disk().await
        {
            tracing::error!(
                "cannot save the rules that the kernel has, so a reboot may open this host: {error}"
            );
        }

        let options = Options {
            nft: settings.nft.to_owned(),
            state_dir: Some(data_dir.join(layout::DATAPLANE)),
            run_dir: Some(settings.run_dir.to_owned()),
            ..Options::new("")
        };
        let release = CancellationToken::new();
        let keeping = reconciler::keep_last_ruleset(options, release.clone().cancelled_owned());

        LastRulesetGuard {
            task: settings.enforce.then(|| tokio::spawn(keeping)),
            release: release.drop_guard(),
        }
    }

    /// Switches on the IP forwarding that the NAT of the last ruleset needs. So a gateway keeps working although its node cannot start.
    pub async fn forward_for_last_ruleset(settings: EnforcerSettings<'_>) {
        if settings.enforce && settings.data_dir.join(layout::DATAPLANE).exists() {
            reconciler::forward_for_last_ruleset(Options {
                nft: settings.nft.to_owned(),
                ..Options::new("")
            })
            .await;
        }
    }

    /// Moves the SSH port of the fallback to the SSH server. So the operator can log in to a host whose node cannot start.
    pub async fn follow_ssh_in_fallback(settings: EnforcerSettings<'_>) {
        let search = |open: &_| host::serving_ssh_ports(&mut SshServer::default(), open);
        if settings.enforce
            && let Err(error) = fallback_port::follow(settings.nft, search).await
        {
            tracing::warn!("cannot check the SSH port of the fallback: {error}");
        }
    }

    /// Starts the tasks. Nothing new reaches the kernel before the whole store is read.
    pub fn start(context: &EnforcerContext<'_>, registry: &Registry, tasks: &mut Tasks) -> Enforcer {
        let (report_sender, report) = watch::channel(NodeReportStatus::default());
        let (refusals_sender, refusals) = watch::channel(Refusals::new());
        let (packet_sender, first_packets) = mpsc::channel(traffic::FIRST_PACKETS_MAX);
        let lost = LostPolicies::new(context.data_dir.path());
        let lost_rules = start_loss_reporter(context, registry, lost.clone(), tasks);

        let (enforcement, traffic) = if context.settings.enforce {
            let local = LocalConnections {
                registry: registry.clone(),
                node_name: context.member.name.to_owned(),
                always_open: context.always_open.clone(),
                report: report.clone(),
                dns: context.dns.clone(),
            };
            let names = watch::Sender::default();
            let file = context.data_dir.join(layout::DATAPLANE).join(layout::TRAFFIC);
            let traffic = Traffic::open(
                context.settings.traffic,
                file,
                local,
                names.subscribe(),
                context.kernel.samples,
            );

            let queries = traffic.drop_queries();
            let reports = Reports { status: report_sender, refusals: refusals_sender, lost };
            let enforcement = start_tasks(context, registry, reports, names, packet_sender, queries);
            (enforcement, traffic)
        } else {
            report_sender.send_replace(switched_off());
            (Enforcement::Off, Traffic::off("records no traffic, because it runs with --no-enforce"))
        };

        // On its way to the status writer, the report gets the number of connections that a trial has left open.
        let (trial_sender, trial) = watch::channel(None);
        let (counted_sender, counted) = watch::channel(report.borrow().clone());
        let trials =
            in_force::follow(report.clone(), context.always_open.clone(), trial_sender, counted_sender);
        tasks.spawn_with("trial in force", context.settings.report_lifetime(), trials);

        let writer = StatusWriter {
            registry: registry.clone(),
            node_name: context.member.name.to_owned(),
            report: counted,
            refusals,
            lost_rules,
            reports: context.reports.clone(),
            alarms: context.alarms.clone(),
            drop_problems: traffic.drop_problems.clone(),
        };
        tasks.spawn("status writer", writer.run());
        tasks.spawn("traffic recorder", traffic.clone().run(first_packets));

        Enforcer {
            enforcement,
            report,
            traffic,
            dns: context.dns.clone(),
            files: context.settings.guard_files(),
            trial,
        }
    }

    /// The current status of enforcement.
    pub fn report(&self) -> watch::Receiver<NodeReportStatus> {
        self.report.clone()
    }

    /// Waits until the syncer or the reconciler ends by itself, which is an error.
    pub async fn ended(&mut self) -> EnforcerError {
        match &mut self.enforcement {
            Enforcement::Off => std::future::pending().await,
            Enforcement::On { syncer, reconciler, .. } => tokio::select! {
                result = syncer => task_error("the syncer", result),
                result = reconciler => task_error("the reconciler", result),
            },
        }
    }

    /// Saves the traffic, and stops the syncer and the reconciler. The kernel keeps its policy.
    pub async fn stop(self) {
        self.traffic.stop().await;
        if let Enforcement::On { running, syncer, reconciler, recorder } = self.enforcement {
            syncer.abort();
            drop(running);
            // A finished task was already polled by `ended`, and must not be polled again.
            if !reconciler.is_finished() {
                let _ = reconciler.await;
            }
            let _ = tokio::time::timeout(RECORD_TIMEOUT, recorder).await;
        }
    }
}

/// Where the reconciler, the syncer and the guard leave their parts of this node's report.
struct Reports {
    status: watch::Sender<NodeReportStatus>,
    refusals: watch::Sender<Refusals>,
    lost: LostPolicies,
}

fn start_loss_reporter(
    context: &EnforcerContext<'_>,
    registry: &Registry,
    policies: LostPolicies,
    tasks: &mut Tasks,
) -> watch::Receiver<Option<Box<LostRules>>> {
    let (report, lost_rules) = watch::channel(None);
    let OwnMember { id: member, name, .. } = context.member;

    let reporter =
        LossReporter { policies, registry: registry.clone(), member, node_name: name.to_owned(), report };
    tasks.spawn("lost rules", reporter.run());
    lost_rules
}

/// Starts the reconciler, the syncer, and the recorder of the history guard.
fn start_tasks(
    context: &EnforcerContext<'_>,
    registry: &Registry,
    Reports { status: report, refusals, lost }: Reports,
    rule_names: watch::Sender<RuleNames>,
    first_packets: mpsc::Sender<FirstPacket>,
    drop_queries: watch::Receiver<()>,
) -> Enforcement {
    let (inputs, incoming) = mpsc::channel(INPUTS_MAX);
    context.tracer.connect(&inputs);

    let shutdown = CancellationToken::new();
    let traffic = context.settings.traffic;
    let records_traffic = traffic.bytes > 0;
    let options = Options {
        nft: context.settings.nft.to_owned(),
        state_dir: Some(context.data_dir.join(layout::DATAPLANE)),
        run_dir: Some(context.settings.run_dir.to_owned()),
        boot_folder: context.settings.boot_folder.map(Path::to_owned),
        always_open: context.always_open.clone(),
        local_rules: registry.local_rules().subscribe(),
        labels: context.kernel.labels,
        samples: context.kernel.samples && records_traffic,
        first_packets: (traffic.foreign_drops && records_traffic).then_some(first_packets),
        drop_queries,
        rule_names,
        dns_names: context.dns.clone(),
        listing: context.listing.clone(),
        ..Options::new(context.member.name)
    };
    let stop = shutdown.clone().cancelled_owned();

    // Read the last enforced revision before the reconciler writes a new one.
    let last_enforced = saved_ruleset::last_revision(&context.data_dir.join(layout::DATAPLANE));
    let files = context.settings.guard_files();
    let data_dir = context.data_dir.path().to_owned();
    let (guard, recorder) =
        HistoryGuard::open(files, lost, data_dir, registry, context.member, shutdown.clone());

    let reconciler = tokio::spawn(reconciler::run(options, incoming, report, stop));
    let syncer = Syncer::new(registry, inputs, refusals, guard, last_enforced, context.removed);
    let syncer = if left_open::is_set(context.data_dir.path()) {
        tokio::spawn(syncer.run_without_policy())
    } else {
        tokio::spawn(syncer.run())
    };
    Enforcement::On { running: shutdown.drop_guard(), syncer, reconciler, recorder: tokio::spawn(recorder) }
}

fn switched_off() -> NodeReportStatus {
    NodeReportStatus {
        state: EnforcementState::Disabled,
        message: "started with --no-enforce: the firewall of this host is not changed".to_owned(),
        ..NodeReportStatus::default()
    }
}

fn task_error<E: Into<EnforcerError>>(
    part: &'static str,
    result: Result<Result<(), E>, JoinError>,
) -> EnforcerError {
    match result {
        Ok(Err(error)) => error.into(),
        Ok(Ok(())) => EnforcerError::Ended { part, reason: "a task that it needs has ended".to_owned() },
        Err(panic) => EnforcerError::Ended { part, reason: panic.to_string() },
    }
}
