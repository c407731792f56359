//! `POST /apis/appliance/v1/impacts`: what a change would do. `POST /apis/appliance/v1/severs`: ends denied connections.
//!
//! An impact has four sources, because none is complete alone: the rules, the open connections and the recent flows of all nodes, and
//! the tests.

use std::collections::BTreeSet;

use appliance_agent::connections::login::{Access, LoginHost};
use appliance_agent::connections::messages::{Found, Operator, Purpose, Reply, Search};
use appliance_agent::connections::tunnel;
use appliance_agent::own_network;
use appliance_agent::questions::Question;
use appliance_agent::questions::ask_nodes::{AskNodes, QUESTION_BYTES_MAX};
use appliance_agent::traffic::PendingChange;
use appliance_analysis::effects::Change;
use appliance_analysis::evaluator::Changes;
use appliance_analysis::impact::RuleImpact;
use appliance_analysis::policy_tests::Check;
use appliance_cluster::host;
use appliance_cluster::records::feature_level::{self, REPLICAS};
use appliance_protocol::queries::impact::{
    Connections, ImpactStatus, JoinImpact, LoginCheck, NodeConnections, SeverStatus, TrialImpact, UnknownNode,
};
use appliance_protocol::queries::traffic::TrafficStatus;
use appliance_registry::error::ApiError;
use appliance_registry::options::Freshness;
use appliance_registry::policy_cache::{changes, prepared};
use appliance_registry::write::guard;
use appliance_resources::network::HostNetwork;
use appliance_resources::{Status, TrialDeletion};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::queries::effects::{self, Baseline};
use crate::queries::{self, EmptySpec, ssh_access, traffic};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ImpactSpec {
    /// Objects that are created, or that replace the stored ones.
    objects: Vec<Value>,
    delete: Vec<TrialDeletion>,
    /// Only asks for the warnings that `ctl` prints before a write. No other node is asked.
    #[serde(rename = "sshOnly")]
    ssh_only: bool,
    /// Only asks which recent flows this trial denies.
    trial: Option<String>,
    /// Only asks for the warnings about the effect that the join of this host has had.
    joined: Option<String>,
}

pub(crate) async fn impact(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let ImpactSpec { objects, delete, ssh_only, trial, joined } = queries::read_spec(call, "Impact", body)?;
    if let Some(name) = trial {
        let flows =
            stopped_flows(api, call, PendingChange::Trial(name), api.registry.reader().revision().0).await?;
        return queries::created("Impact", &EmptySpec {}, &TrialImpact { flows });
    }
    if let Some(host) = joined {
        let warnings = Box::pin(effects::of_join(&api.registry, &host)).await?;
        return queries::created("Impact", &EmptySpec {}, &JoinImpact { warnings });
    }

    let mut changes = changes::of_request(&objects, &delete)?;
    if ssh_only {
        return Box::pin(warnings_before_write(api, call, changes)).await;
    }
    api.registry.wait_until_fresh(Freshness::Latest).await?;
    api.registry.add_following_endpoints(&mut changes);
    api.registry.check_preview(&changes).await?;
    let is_trial_required = changes.keys().any(|key| guard::is_tried(key.kind))
        && guard::requires_trials(api.registry.reader(), call.caller.name())?;
    let stored = api.registry.policy().await?;
    if let Some((key, _)) =
        changes.iter().find(|(key, object)| object.is_none() && !stored.records.contains_key(*key))
    {
        return Err(Status::not_found(key.kind, &key.name).into());
    }
    let revision = stored.revision.0;
    let calculation = queries::calculate(move |may_continue| {
        let (before, after) = (&stored.tracer, &stored.tracer.with_changes(changes));
        let tests = Check::new(before, after, may_continue);
        let risks = ssh_access::risks(before, after, may_continue);
        tests.map(|tests| (RuleImpact::new(before, after, may_continue), tests.broken(may_continue), risks))
    });
    let calculation = async { Ok(calculation.await?.map_err(Status::bad_request)?) };
    let change = PendingChange::Objects { objects: objects.clone(), delete: delete.clone() };
    let flows = stopped_flows(api, call, change, revision);
    let connections = ask_nodes(api, call, revision, Purpose::Preview { objects, delete });
    let ((rules, tests, mut needs_trial), mut connections, flows) =
        tokio::try_join!(calculation, connections, flows)?;
    let (rules, tests) = rules.zip(tests).ok_or_else(|| Status::internal("the calculation was cancelled"))?;

    if !queries::may_change_policy(call) {
        connections.nodes.iter_mut().for_each(|node| node.examples.clear());
    }
    if is_trial_required {
        needs_trial.push("the settings of this cluster require a trial for each change of rules".to_owned());
    }

    let status = ImpactStatus {
        revision,
        rules,
        connections,
        flows: Some(flows),
        tests,
        needs_trial: Some(needs_trial),
    };
    queries::created("Impact", &EmptySpec {}, &status)
}

/// A viewer gets only their number.
async fn stopped_flows(
    api: &Api,
    call: &Call<'_>,
    change: PendingChange,
    revision: u64,
) -> Result<TrafficStatus, ApiError> {
    let mut status = traffic::stopped(api, change, revision).await?;
    if traffic::authorise(api, call).is_err() {
        status.traffic.keep_first(0, &|_| false);
    }
    Ok(status)
}

/// The warnings that `ctl` prints before a write. The one about the operator comes first.
async fn warnings_before_write(api: &Api, call: &Call<'_>, mut changes: Changes) -> Answer {
    api.registry.add_following_endpoints(&mut changes);
    api.registry.check_preview(&changes).await?;

    // An older node refuses unknown fields of the spec, so this is a parameter. A command gets these warnings with its response.
    let wants_effects = call.query.split('&').any(|parameter| parameter == "effects=true");
    let change = wants_effects.then(|| Change::of_manifests(changes.clone()));

    let mut status = check_logins(api, call, changes).await?;
    if let Some(change) = change {
        let baseline =
            Baseline::read(&api.registry, Changes::new(), prepared::now(api.registry.reader())).await;
        status.warnings.extend(baseline.warnings(change).await);
    }
    queries::created("Impact", &EmptySpec {}, &status)
}

/// Whether the change cuts off the caller.
async fn check_logins(api: &Api, call: &Call<'_>, changes: Changes) -> Result<LoginCheck, ApiError> {
    let mut access =
        Access { sessions: call.ssh_connections(), ssh_ports: call.ssh_ports(), tunnels: Vec::new() };
    if access.sessions.is_empty() && access.ssh_ports.is_empty() {
        return Ok(LoginCheck::default());
    }

    let stored = api.registry.policy().await?;
    let reader = api.registry.reader().clone();
    let mut host = LoginHost {
        name: api.cluster().node_name.clone(),
        interfaces: host::interfaces().unwrap_or_default(),
        network: HostNetwork::default(),
        report: api.options.report.borrow().clone(),
        dns: api.options.dns.clone(),
        local_rules: api.registry.local_rules().changes(),
    };
    // The peers of a tunnel are addresses of connections, which a viewer must not see.
    let checks_tunnels = call.caller.is_local && queries::may_change_policy(call);
    let tun_ports = call.tun_ports();

    let check = queries::calculate(move |_| {
        host.network = own_network::read(&reader, &host.name).unwrap_or_default();
        if checks_tunnels {
            access.tunnels = tunnel::openings(&access.sessions, &tun_ports, &host.network);
        }
        host.check(&stored.tracer, changes, &access)
    });
    check.await
}

pub(crate) async fn sever(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let spec: EmptySpec = queries::read_spec(call, "Sever", body)?;
    let purpose = match call.write_options("CreateOptions")?.dry_run {
        true => Purpose::Preview { objects: Vec::new(), delete: Vec::new() },
        false => Purpose::Sever,
    };
    api.registry.wait_until_fresh(Freshness::Latest).await?;
    let revision = api.registry.reader().revision().0;
    let connections = ask_nodes(api, call, revision, purpose).await?;
    queries::created("Sever", &spec, &SeverStatus { revision, connections })
}

async fn ask_nodes(
    api: &Api,
    call: &Call<'_>,
    revision: u64,
    purpose: Purpose,
) -> Result<Connections, ApiError> {
    let (cluster, time_limit) = (api.cluster(), purpose.time_limit());
    let nodes: BTreeSet<String> =
        cluster.records.members_local()?.into_iter().map(|member| member.name).collect();
    let question = Question::Connections(Search { revision, purpose, operator: operator(call) });
    let answers = if feature_level::of_cluster(api.registry.reader())? < REPLICAS {
        Err("was not asked, because some members have an old version".to_owned())
    } else if cluster.restricted {
        Err("was not asked, because this host is restricted".to_owned())
    } else if question.encode().len() > QUESTION_BYTES_MAX {
        Err(format!("was not asked, because the change has more than {QUESTION_BYTES_MAX} bytes"))
    } else {
        Ok(AskNodes { question, nodes: nodes.clone(), time_limit }.send::<Reply>(cluster).await?)
    };
    let reply = |node: &String| -> Reply {
        let answer = answers.as_ref()?.get(node).cloned();
        answer.unwrap_or_else(|| Err(format!("did not answer within {}s", time_limit.as_secs())))
    };

    let mut all = Connections::default();
    for node in nodes {
        let Found { count, examples, problem } =
            reply(&node).unwrap_or_else(|reason| Found { problem: Some(reason), ..Found::default() });
        match problem {
            Some(reason) => all.unknown.push(UnknownNode { node: node.clone(), reason }),
            None => all.answered += 1,
        }
        all.nodes.extend((!examples.is_empty()).then_some(NodeConnections { node, count, examples }));
    }
    all.nodes.sort_by_key(|node| !node.examples.iter().any(|example| example.yours));
    Ok(all)
}

fn operator(call: &Call<'_>) -> Operator {
    let mut sessions = call.ssh_connections().into_iter().map(|session| (session.remote, session.local));
    Operator {
        name: call.caller.name().to_owned(),
        session: sessions.next(),
        other_sessions: sessions.collect(),
        address: call.caller.address.parse().ok().filter(|_| !call.caller.is_local),
    }
}
