//! Runs a command whose list comes from URLs: downloads the files, writes the list, and records the result.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::author;
use appliance_planner::list::List;
use appliance_planner::list_file::{self, BadLines};
use appliance_planner::list_source::{Origin, how_to_accept};
use appliance_planner::nets::NETS_MAX;
use appliance_planner::text::command_line;
use appliance_registry::error::ApiError;
use appliance_registry::write::command::Done;
use appliance_resources::command::WarningReason;
use appliance_resources::expiry::{EARLIEST, Time};
use appliance_resources::{FailureCause, Reason, Status};
use time::OffsetDateTime;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::download::{self, DownloadError, FILE_BYTES_MAX, without_query};
use crate::state::{self, Attempt, Followed};
use crate::tls;

/// Time limit for all files of a list. `ctl` waits a minute for the response.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(45);

/// One of several files that has fewer entries can lose half of them by chance.
const COMPARED_ENTRIES_MIN: usize = 10;

/// Upper limit for the text of a problem, which becomes an alarm.
const PROBLEM_CHARS_MAX: usize = 600;

/// One attempt to update a list.
pub struct Refresh<'a> {
    cluster: &'a ClusterHandle,
    name: String,
    /// The stored source, unless the command sets one.
    followed: Option<Followed>,
    /// False for a dry run and for a trial.
    is_recorded: bool,
    /// The number of entries by URL.
    entries: BTreeMap<String, usize>,
    warnings: Vec<(WarningReason, String)>,
}

impl<'a> Refresh<'a> {
    /// Downloads the content of a list. Certificates must be valid at `now`.
    pub async fn begin(
        cluster: &'a ClusterHandle,
        list: &mut List,
        now: Time,
        is_recorded: bool,
    ) -> Result<Refresh<'a>, ApiError> {
        let name = list.name.clone();
        let mut followed = None;
        if let Origin::Refresh(spec) = &mut list.origin {
            let unknown = || {
                Status::bad_request(format!(
                    "the list {name} has no URL; `appliance ctl get listsources` shows those that have one"
                ))
            };
            let stored = Followed::read(cluster.records.reader(), &name)?.ok_or_else(unknown)?;
            *spec = stored.spec.clone();
            followed = Some(stored);
        }
        let mut refresh =
            Refresh { cluster, name, followed, is_recorded, entries: BTreeMap::new(), warnings: Vec::new() };
        match refresh.download(list, now).await {
            Ok(()) => Ok(refresh),
            Err(error) => {
                refresh.record_failure(&error).await;
                Err(ApiError::new(422, Some(Reason::Invalid), format!("nothing was changed: {error}")))
            }
        }
    }

    /// Takes the result of the write.
    pub async fn finish(self, result: &mut Result<Done, ApiError>) {
        match result {
            Ok(done) => {
                let mut left_out = Vec::new();
                if let Some(plan) = &mut done.plan {
                    for (reason, warning) in &self.warnings {
                        plan.warn(*reason, warning);
                    }
                    let omissions =
                        plan.warnings.iter().filter(|warning| warning.reason == WarningReason::LeftOut);
                    left_out = omissions.map(|warning| warning.message.clone()).collect();
                }
                self.record_success(left_out).await;
            }
            Err(error) if error.is_temporary() => {}
            // A recorded failure would cause an early retry, which does not know the client's address.
            Err(error) if self.followed.is_some() && error.status().cause() == FailureCause::LockOut => {
                let remedy = command_line(["never-block", "ADDRESS"]);
                let message =
                    format!("{error}. The next automatic download will block it. To prevent that: {remedy}");
                *error = ApiError::new(422, Some(Reason::Invalid), message);
            }
            Err(error) => self.record_failure(&DownloadError::Refused(error.to_string())).await,
        }
    }

    async fn download(&mut self, list: &mut List, now: Time) -> Result<(), DownloadError> {
        let deadline = Instant::now() + DOWNLOAD_TIMEOUT;
        let tls = tls::config(now).map_err(DownloadError::Unreachable)?;
        let spec = list.origin.spec().cloned().unwrap_or_default();
        let bad_lines = BadLines::skipped_if(spec.skip_bad_lines);
        for url in spec.urls {
            let name = without_query(&url);
            let Ok(bytes) = timeout_at(deadline, download::get(&url, &tls)).await else {
                let seconds = DOWNLOAD_TIMEOUT.as_secs();
                return Err(DownloadError::Unreachable(format!(
                    "{name}: the download takes more than {seconds} s"
                )));
            };
            let bytes = bytes?;
            let parsed = spawn_blocking(move || list_file::parse(&bytes, FILE_BYTES_MAX, bad_lines)).await;
            let parsed = parsed.map_err(|error| DownloadError::Refused(error.to_string()))?;
            let file = parsed.map_err(|error| DownloadError::Refused(error.describe(name)))?;
            self.warnings
                .extend(file.warning.map(|warning| (WarningReason::Other, format!("{name} {warning}"))));
            self.warnings
                .extend(file.skipped.map(|skipped| (WarningReason::LeftOut, format!("{name} {skipped}"))));
            self.entries.insert(url, file.nets.len());
            list.nets.extend(file.nets);
            if list.nets.len() > NETS_MAX {
                return Err(DownloadError::Refused(format!("the files have more than {NETS_MAX} networks")));
            }
        }
        list.nets.sort_unstable();
        list.nets.dedup();
        if !list.is_accepted
            && let Some(why) = self.objection()
        {
            return Err(DownloadError::Refused(format!("{why}. {}", how_to_accept(&self.name))));
        }
        Ok(())
    }

    /// Compares with the last download. The planner compares with the stored list, in which a large file hides the loss in a small one.
    fn objection(&self) -> Option<String> {
        let (followed, reader) = (self.followed.as_ref()?, self.cluster.records.reader());
        let before = followed.last().entries;
        // An older `ctl` knows no ListSource, so its `unblock --list` deletes only the parts.
        if !before.is_empty() && !reader.has_any(&state::parts(&self.name)) {
            let delete = command_line(["delete", "listsource", &self.name]);
            return Some(format!(
                "the list was deleted without `{delete}`, and the download would create it again"
            ));
        }
        if self.entries.len() == 1 || followed.was_edited(reader) {
            return None;
        }
        for (url, after) in &self.entries {
            let before = before.get(url).copied().unwrap_or(0);
            if before >= COMPARED_ENTRIES_MIN && after * 2 < before {
                return Some(format!(
                    "{} loses more than half of its entries: {after} instead of {before}",
                    without_query(url)
                ));
            }
        }
        None
    }

    async fn record_success(mut self, left_out: Vec<String>) {
        let stored = || Followed::read(self.cluster.records.reader(), &self.name).ok().flatten();
        let Some(followed) = self.followed.take().or_else(stored) else { return };
        let attempt = Attempt {
            succeeded: time_of_day(),
            entries: self.entries.clone(),
            left_out,
            ..Attempt::default()
        };
        self.record(&followed, attempt).await;
    }

    /// A command that fails to set URLs leaves no trace.
    async fn record_failure(&self, error: &DownloadError) {
        let Some(followed) = &self.followed else { return };
        let (mut attempt, member) = (followed.last(), self.cluster.member.0);
        (attempt.declined, attempt.retry_after) = match error {
            DownloadError::Declined(_, pause) => {
                (attempt.declined.saturating_add(1), pause.unwrap_or_default().as_secs())
            }
            DownloadError::Unreachable(_) | DownloadError::Refused(_) => (0, 0),
        };

        let problem = match error {
            DownloadError::Unreachable(why) => {
                // The second attempt of a member begins a new round.
                if !attempt.unreachable_from.insert(member) {
                    attempt.unreachable_from = [member].into();
                }
                format!("{} cannot download {why}", self.cluster.node_name)
            }
            DownloadError::Refused(why) | DownloadError::Declined(why, _) => {
                attempt.unreachable_from.clear();
                why.split_whitespace().collect::<Vec<_>>().join(" ")
            }
        };
        attempt.problem = Some(problem.chars().take(PROBLEM_CHARS_MAX).collect());
        self.record(followed, attempt).await;
    }

    async fn record(&self, followed: &Followed, attempt: Attempt) {
        if !self.is_recorded {
            return;
        }
        let Attempt { number, other, .. } = followed.last();
        let attempt = Attempt {
            number: number + 1,
            member: self.cluster.member.0,
            time: time_of_day(),
            other,
            ..attempt
        };
        let author = author::node(&self.cluster.node_name, "result of a download");
        if let Err(error) = followed.record(&self.cluster.records, author, &attempt).await {
            tracing::debug!(
                "cannot record the download of the list {}, so it will be repeated: {error}",
                self.name
            );
        }
    }
}

/// Seconds since 1970. `None` if the clock is not set.
pub(crate) fn time_of_day() -> Option<u64> {
    let now = OffsetDateTime::now_utc();
    if now < EARLIEST { None } else { Some(Time::from(now).0) }
}
