//! Polls the node during a trial for the connections that have stopped working, and prints each of them once. The prompt and
//! `--keep-if-quiet` use it.

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_analysis::traffic::{Key, StoppedWorking};
use appliance_protocol::queries::impact::{ImpactRequest, ObservedImpact};
use appliance_protocol::request::Returning;
use appliance_resources::Message;
use appliance_resources::command::WarningReason;
use tokio::time::{Instant, sleep_until, timeout};

use super::running::RunningTrial;
use crate::client::Client;
use crate::environment::Environment;
use crate::exit::CommandError;
use crate::views::stopped_working;

/// Time limit for a query. The hosts have three seconds for their answers, and the node then tests its advice.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The pause between two queries. Each one reaches all hosts, so the pause grows with the cluster.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_PER_HOST: Duration = Duration::from_millis(10);

/// The operator is told if more queries than this fail in a row.
const SILENT_FAILURES_MAX: u32 = 3;

/// Upper limit for the connections that one command prints.
const PRINTED_MAX: usize = 100;

/// The response of the node, or why there is none.
pub(super) type Observation = Result<StoppedWorking, Message>;

/// Paces the queries about one trial, and remembers what was printed.
pub(super) struct Watch<'a> {
    client: &'a Client,
    trial: &'a str,
    pause: Duration,
    next_query: Instant,
    printed_flows: BTreeSet<(String, Key)>,
    printed_hosts: BTreeSet<String>,
    /// Whether the line about further, unlisted connections was printed.
    has_printed_rest: bool,
    has_printed_failure: bool,
}

impl<'a> Watch<'a> {
    pub(super) fn new(client: &'a Client, trial: &'a str) -> Watch<'a> {
        Watch {
            client,
            trial,
            pause: PAUSE_MIN,
            next_query: Instant::now() + PAUSE_MIN,
            printed_flows: BTreeSet::new(),
            printed_hosts: BTreeSet::new(),
            has_printed_rest: false,
            has_printed_failure: false,
        }
    }

    pub(super) fn paced_for(self, hosts: usize) -> Watch<'a> {
        let pause = PAUSE_PER_HOST.saturating_mul(hosts.try_into().unwrap_or(u32::MAX));
        Watch { pause: pause.max(PAUSE_MIN), ..self }
    }

    /// Waits until there is something new to print.
    pub(super) async fn news(&mut self, trial: &RunningTrial<'_>) -> Vec<Message> {
        // The query that meets the end of the trial fails too, so a single failure is no news.
        let mut failures = 0;
        loop {
            let observation = self.next().await;
            failures = if observation.is_ok() { 0 } else { failures + 1 };

            // A host that has ended the trial has nothing left to check, which is no news either.
            let has_gap = observation
                .as_ref()
                .map_or(failures > SILENT_FAILURES_MAX, |stopped| !stopped.unknown.is_empty());
            if has_gap && trial.is_over().await {
                break;
            }

            let lines = match observation {
                Ok(stopped) => self.new_lines(&stopped),
                Err(why) if failures > SILENT_FAILURES_MAX => self.lines_about_failure(why),
                Err(_) => Vec::new(),
            };
            if !lines.is_empty() {
                return lines;
            }
        }
        // No more news can come, because the trial is over.
        std::future::pending().await
    }

    /// Asks after the pause. A slow query makes the next pause longer.
    pub(super) async fn next(&mut self) -> Observation {
        sleep_until(self.next_query).await;

        let start = Instant::now();
        let observation = self.ask(TIME_LIMIT).await;
        self.next_query = Instant::now() + self.pause.max(start.elapsed());
        observation
    }

    /// The first query of `--keep-if-quiet`. It includes the clients with open connections, which the queries of `next` leave out.
    pub(super) async fn first_for_decision(&mut self) -> Observation {
        sleep_until(self.next_query).await;

        let observation = self.ask_for_decision(TIME_LIMIT).await;
        self.next_query = Instant::now() + self.pause;
        observation
    }

    pub(super) async fn ask(&self, limit: Duration) -> Observation {
        let is_for_decision = false;
        self.query(&ImpactRequest::observed_flows(self.trial, is_for_decision), limit).await
    }

    /// The query on which a decision rests. It includes open connections and needs a quorum. It reports a host as unknown only if the
    /// change concerns that host.
    pub(super) async fn ask_for_decision(&self, limit: Duration) -> Observation {
        let is_for_decision = true;
        self.query(&ImpactRequest::observed_flows(self.trial, is_for_decision), limit).await
    }

    async fn query(
        &self,
        request: &Returning<ImpactRequest, ObservedImpact>,
        limit: Duration,
    ) -> Observation {
        let response = timeout(limit, Box::pin(self.client.query(request))).await;
        let impact = response.map_err(|_| "the node has not answered in time")?;

        let impact = impact.map_err(|error| CommandError::from(error).message)?;
        impact.stopped_working.ok_or_else(|| "the trial has ended".into())
    }

    /// The lines about the stopped connections and the unknown hosts that no earlier call has returned.
    pub(super) fn new_lines(&mut self, stopped: &StoppedWorking) -> Vec<Message> {
        let mut lines = Vec::new();
        for flow in stopped.flows.iter().map(|stopped| &stopped.flow) {
            if self.printed_flows.len() < PRINTED_MAX
                && self.printed_flows.insert((flow.host.clone(), flow.key))
            {
                lines.extend(stopped_working::connection(flow));
            }
        }

        if stopped.more_flows > 0 && !self.has_printed_rest {
            self.has_printed_rest = true;
            lines.push(stopped_working::unlisted(stopped.more_flows));
        }

        let mut unknown = stopped.unknown.clone();
        unknown.retain(|host, _| !self.printed_hosts.contains(host));
        self.printed_hosts.extend(unknown.keys().cloned());
        if !unknown.is_empty() {
            lines.push(stopped_working::not_checked(stopped_working::unknown_hosts(&unknown)));
        }
        lines
    }

    /// Only the first failure gets a line.
    pub(super) fn lines_about_failure(&mut self, why: Message) -> Vec<Message> {
        if self.has_printed_failure {
            return Vec::new();
        }

        self.has_printed_failure = true;
        vec![stopped_working::not_checked(why)]
    }
}

/// Prints to standard error. With `--json`, the lines are also among the warnings.
pub(super) fn print(env: &mut Environment, lines: Vec<Message>) {
    for line in lines {
        env.console.outcome().record().note_warning(WarningReason::Other, line.to_string().trim_start());
        env.console.err(line.printable().then("\n"));
    }
}
