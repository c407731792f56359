//! Runs a command whose list comes from URLs: downloads the files, writes the list, and records the result.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::author;
use appliance_planner::facts::Download;
use appliance_planner::list::List;
use appliance_planner::list_file::{self, BadLines};
use appliance_planner::list_source::how_to_accept;
use appliance_planner::nets::NETS_MAX;
use appliance_planner::text::quoted;
use appliance_registry::error::ApiError;
use appliance_registry::write::command::Done;
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::expiry::{EARLIEST, Time};
use appliance_resources::{FailureCause, ListSourceSpec, Message, Reason, Status};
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
    /// The warnings about the files.
    pub warnings: Vec<CommandWarning>,
}

impl<'a> Refresh<'a> {
    /// Downloads the content of a list. Certificates must be valid at `now`.
    pub async fn begin(
        cluster: &'a ClusterHandle,
        list: &List,
        now: Time,
        is_recorded: bool,
    ) -> Result<(Refresh<'a>, Download), ApiError> {
        let name = list.name.clone();
        let mut followed = None;
        let spec = if let Some(spec) = list.new_source() {
            spec.clone()
        } else {
            let unknown = || {
                let message = Message::from(format!("the list {name} has no URL; "))
                    .mention("get listsources")
                    .then(" shows those that have one");
                Status::bad_request(message)
            };
            let stored = Followed::read(cluster.records.reader(), &name)?.ok_or_else(unknown)?;
            followed.insert(stored).spec.clone()
        };

        let mut refresh =
            Refresh { cluster, name, followed, is_recorded, entries: BTreeMap::new(), warnings: Vec::new() };
        match refresh.download(spec, list.is_accepted, now).await {
            Ok(download) => Ok((refresh, download)),
            Err(error) => {
                refresh.record_failure(&error).await;
                let message = Message::from("nothing was changed: ").then(error.message());
                Err(ApiError::new(422, Some(Reason::Invalid), message))
            }
        }
    }

    /// Records the result of the write, and returns it. An error can get more advice.
    pub async fn finish(self, result: Result<Done, ApiError>) -> Result<Done, ApiError> {
        match &result {
            Ok(done) => {
                let warnings = done.plan.iter().flat_map(|plan| &plan.warnings).chain(&self.warnings);
                let omissions = warnings.filter(|warning| warning.reason == WarningReason::LeftOut);
                let left_out = omissions.map(|warning| warning.message.clone()).collect();
                self.record_success(left_out).await;
            }
            Err(error) if error.is_temporary() => {}
            // A recorded failure would cause an early retry, which does not know the client's address.
            Err(error) if self.followed.is_some() && error.status().cause() == FailureCause::LockOut => {
                let advice = ". The next automatic download will block it. To prevent that: ";
                let message = error.status().text().then(advice).ctl("never-block ADDRESS");
                return Err(ApiError::new(422, Some(Reason::Invalid), message));
            }
            Err(error) => self.record_failure(&DownloadError::NotStored(error.status().text())).await,
        }
        result
    }

    async fn download(
        &mut self,
        spec: ListSourceSpec,
        is_accepted: bool,
        now: Time,
    ) -> Result<Download, DownloadError> {
        let deadline = Instant::now() + DOWNLOAD_TIMEOUT;
        let tls = tls::config(now).map_err(DownloadError::Unreachable)?;
        let bad_lines = BadLines::skipped_if(spec.skip_bad_lines);

        let mut nets = Vec::new();
        for url in &spec.urls {
            let name = without_query(url);
            let Ok(bytes) = timeout_at(deadline, download::get(url, &tls)).await else {
                let seconds = DOWNLOAD_TIMEOUT.as_secs();
                return Err(DownloadError::Unreachable(format!(
                    "{name}: the download takes more than {seconds} s"
                )));
            };
            let bytes = bytes?;
            let parsed = spawn_blocking(move || list_file::parse(&bytes, FILE_BYTES_MAX, bad_lines)).await;
            let parsed = parsed.map_err(|error| DownloadError::Refused(error.to_string()))?;
            let file = parsed.map_err(|error| DownloadError::Refused(error.describe(name)))?;

            for (reason, text) in
                [(WarningReason::Other, file.warning), (WarningReason::LeftOut, file.skipped)]
            {
                self.warnings.extend(text.map(|text| CommandWarning::new(reason, format!("{name} {text}"))));
            }
            self.entries.insert(url.clone(), file.nets.len());
            nets.extend(file.nets);
            if nets.len() > NETS_MAX {
                return Err(DownloadError::Refused(format!("the files have more than {NETS_MAX} networks")));
            }
        }
        nets.sort_unstable();
        nets.dedup();
        if !is_accepted && let Some(why) = self.objection() {
            return Err(DownloadError::NotStored(why.then(". ").then(how_to_accept(&self.name))));
        }
        Ok(Download { spec, nets })
    }

    /// Compares with the last download. The planner compares with the stored list, in which a large file hides the loss in a small one.
    fn objection(&self) -> Option<Message> {
        let (followed, reader) = (self.followed.as_ref()?, self.cluster.records.reader());
        let before = followed.last().entries;
        // An older `ctl` knows no ListSource, so its `unblock --list` deletes only the parts.
        if !before.is_empty() && !reader.has_any(&state::parts(&self.name)) {
            let delete = format!("delete listsource {}", quoted(&self.name));
            return Some(
                Message::from("the list was deleted without ")
                    .mention(delete)
                    .then(", and the download would create it again"),
            );
        }
        if self.entries.len() == 1 || followed.was_edited(reader) {
            return None;
        }
        for (url, after) in &self.entries {
            let before = before.get(url).copied().unwrap_or(0);
            if before >= COMPARED_ENTRIES_MIN && after * 2 < before {
                let name = without_query(url);
                let why = format!("{name} loses more than half of its entries: {after} instead of {before}");
                return Some(why.into());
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
            DownloadError::Unreachable(_) | DownloadError::Refused(_) | DownloadError::NotStored(_) => (0, 0),
        };

        let problem = match error {
            DownloadError::Unreachable(why) => {
                // The second attempt of a member begins a new round.
                if !attempt.unreachable_from.insert(member) {
                    attempt.unreachable_from = [member].into();
                }
                format!("{} cannot download {why}", self.cluster.node_name)
            }
            DownloadError::Refused(_) | DownloadError::Declined(..) | DownloadError::NotStored(_) => {
                attempt.unreachable_from.clear();
                error.to_string().split_whitespace().collect::<Vec<_>>().join(" ")
            }
        };
        attempt.problem = Some(problem.chars().take(PROBLEM_CHARS_MAX).collect());
        attempt.problem_parts =
            if problem.len() <= PROBLEM_CHARS_MAX { error.message() } else { Message::default() };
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
