//! Collects the facts about this host from which the diagnosis explains why a connection fails although our rules allow it.
//!
//! An `Inquiry` names some ports and some clients. The answer has the listeners at these ports, and for each client the bans of other
//! programs such as fail2ban, a route that rejects it, and its recently dropped flows.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use appliance_analysis::diagnosis::{HostFacts, Inquiry};
use appliance_analysis::traffic::{Direction, Filter, Flow, Outcome};
use appliance_cluster::host;
use appliance_host::nf_tables::{NfTables, legacy_bans};
use appliance_host::routes::Routes;
use appliance_resources::compact::CompactSort;
use appliance_resources::packet::check::Check;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::listeners;
use crate::services::TIME_LIMIT;
use crate::traffic::{SECONDS_KEPT, Traffic, TrafficReply, TrafficSubject};

/// For how long the drop of another program counts, unless its rule is gone.
const FOREIGN_DROP_SECONDS: u32 = 15 * 60;

/// For how long the drop of a rate limit counts.
const OVER_LIMIT_SECONDS: u32 = 60;

/// Time limit for listing the bans in iptables-legacy, which can wait for its lock.
const LEGACY_TIME_LIMIT: Duration = Duration::from_secs(1);

/// Upper limit for the flows of one client that are searched.
const FLOWS_MAX: usize = 200;

/// Upper limit for concurrent answers. Each can read the files of all processes, and all tables of other programs.
static RUNNING: Semaphore = Semaphore::const_new(2);

/// Answers an inquiry. `None` if this node is busy with other such questions.
pub async fn read(inquiry: Inquiry, traffic: &Traffic) -> Option<HostFacts> {
    let Inquiry { ports, clients, wants_drops, .. } = inquiry.bounded();
    let permit = timeout(TIME_LIMIT, RUNNING.acquire()).await.ok()?.ok()?;

    let mut drops = Vec::new();
    if wants_drops {
        for client in &clients {
            drops.extend(last_drops(traffic, *client).await);
        }
    }

    let mut in_legacy_table = BTreeMap::new();
    for client in &clients {
        if let Ok(Ok(bans)) = timeout(LEGACY_TIME_LIMIT, legacy_bans(*client)).await {
            in_legacy_table.insert(*client, bans);
        }
    }

    let read = move || {
        let _permit = permit;

        let mut rejected_routes = clients.clone();
        rejected_routes.retain(|client| Routes::open().is_ok_and(|mut routes| routes.rejects(*client)));

        let mut bans = BTreeMap::new();
        for client in clients {
            let Ok(rules) = NfTables::open().and_then(|tables| tables.rules_for_client(client)) else {
                continue;
            };

            // A drop no longer counts if the rule that caused it is gone.
            let is_over =
                |flow: &Flow| flow.decision.foreign.as_ref().is_some_and(|by| !rules.may_still_drop(by));

            drops.retain(|flow| flow.key.source != client || !is_over(flow));

            // The lack of bans is certain only if both kinds of tables were read.
            let mut found = rules.bans();
            let legacy = in_legacy_table.remove(&client);
            if legacy.is_some() || !found.is_empty() {
                found.extend(legacy.into_iter().flatten());
                bans.insert(client, found);
            }
        }

        let read_listeners =
            || listeners::read(&host::interfaces().unwrap_or_default(), |port| ports.contains(&port)).ok();
        let listeners = if ports.is_empty() { None } else { read_listeners().map(Vec::from_iter) };
        HostFacts { listeners, bans, rejected_routes, drops, ..HostFacts::default() }.bounded()
    };
    spawn_blocking(read).await.ok()
}

/// The flows of a client whose last attempt a rate limit or another program has dropped, the newest first.
async fn last_drops(traffic: &Traffic, client: IpAddr) -> Vec<Flow> {
    let filter = Filter {
        seconds: FOREIGN_DROP_SECONDS.min(SECONDS_KEPT),
        address: Some(client.into()),
        limit: FLOWS_MAX,
        ..Filter::default()
    };
    let TrafficReply::Flows(recorded) = traffic.answer(TrafficSubject::Flows(filter)).await else {
        return Vec::new();
    };

    // A drop no longer counts if the same flow has passed since. An open connection is seen again and again, so only the time of its
    // beginning shows that new connections pass.
    let has_passed_since = |dropped: &Flow| {
        recorded.flows.iter().any(|flow| {
            let began = if flow.open > 0 { flow.first_seconds_ago } else { flow.last_seconds_ago };
            flow.key == dropped.key
                && flow.decision.verdict == Outcome::Allow
                && began < dropped.last_seconds_ago
        })
    };
    let is_wanted = |flow: &&Flow| {
        let is_over_limit = flow.decision.is(Check::Limit) && flow.last_seconds_ago <= OVER_LIMIT_SECONDS;

        flow.key.source == client
            && flow.direction != Direction::Outgoing
            && (is_over_limit || flow.decision.foreign.is_some())
            && !has_passed_since(flow)
    };

    let mut drops = Vec::from_iter(recorded.flows.iter().filter(is_wanted).cloned());
    drops.compact_sort_by_key(|flow| flow.last_seconds_ago);
    drops
}
