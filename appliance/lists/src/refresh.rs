//! Updates an address list from its URLs, for a user's command or for the periodic task.
//!
//! An update has three steps:
//!
//! - [`Refresh::begin`] downloads and parses the files.
//! - The caller writes the list to the store.
//! - [`Refresh::finish`] takes the result of that write.
//!
//! The success or the failure is recorded in the store as an `Attempt`, from which all members schedule the next download.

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

/// A download is refused if one of its files has lost more than half of its entries. That check skips a file that had fewer entries than
/// this, because a small file can shrink so much by chance.
const COMPARED_ENTRIES_MIN: usize = 10;

/// Upper limit for the text of a problem, which becomes an alarm.
const PROBLEM_CHARS_MAX: usize = 600;

/// One attempt to update a list.
pub struct Refresh<'a> {
    cluster: &'a ClusterHandle,
    name: String,
    /// The stored ListSource. `None` if the command brings new URLs.
    followed: Option<Followed>,
    /// Whether the result is recorded in the store. It is not for a dry run and for a trial.
    is_recorded: bool,
    /// The number of entries in each downloaded file, by URL.
    entries: BTreeMap<String, usize>,
    /// The warnings about the files.
    pub warnings: Vec<CommandWarning>,
}

impl<'a> Refresh<'a> {
    /// Downloads the content of a list, from the URLs in the command or else from the stored ones. Certificates must be valid at `now`.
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
            let spec = stored.spec.clone();
            followed = Some(stored);
            spec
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

    /// Records the result of the caller's write, and returns that result. If the write would lock the client out, the error gets advice.
    pub async fn finish(self, result: Result<Done, ApiError>) -> Result<Done, ApiError> {
        match &result {
            Ok(done) => {
                let warnings = done.plan.iter().flat_map(|plan| &plan.warnings).chain(&self.warnings);
                let omissions = warnings.filter(|warning| warning.reason == WarningReason::LeftOut);
                let left_out = omissions.map(|warning| warning.message.clone()).collect();
                self.record_success(left_out).await;
            }
            Err(error) if error.is_temporary() => {}

            // This failure is not recorded. A record would cause an early retry by the task, which does not know the client's address, and
            // so would block it.
            Err(error) if self.followed.is_some() && error.status().cause() == FailureCause::LockOut => {
                let advice = ". The next automatic download will block it. To prevent that: ";
                let message = error.status().text().then(advice).ctl("never-block ADDRESS");
                return Err(ApiError::new(422, Some(Reason::Invalid), message));
            }
            Err(error) => self.record_failure(&DownloadError::NotStored(error.status().text())).await,
        }
        result
    }

    /// Downloads and parses all files. `is_accepted` says that the user accepts the content, even if it looks like a mistake.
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

            let warning = |reason, text| CommandWarning::new(reason, format!("{name} {text}"));
            self.warnings.extend(file.warning.map(|text| warning(WarningReason::Other, text)));
            self.warnings.extend(file.skipped.map(|text| warning(WarningReason::LeftOut, text)));

            self.entries.insert(url.clone(), file.nets.len());
            nets.extend(file.nets);
            if nets.len() > NETS_MAX {
                return Err(DownloadError::Refused(format!("the files have more than {NETS_MAX} networks")));
            }
        }

        nets.sort_unstable();
        nets.dedup();

        if !is_accepted && let Some(why) = self.why_acceptance_is_needed() {
            return Err(DownloadError::NotStored(why.then(". ").then(how_to_accept(&self.name))));
        }
        Ok(Download { spec, nets })
    }

    /// Why a user must accept this download before it is stored: the list was deleted, or one of its files has lost more than half of its
    /// entries since the last download. `None` if neither is the case.
    fn why_acceptance_is_needed(&self) -> Option<Message> {
        let followed = self.followed.as_ref()?;
        let reader = self.cluster.records.reader();
        let before = followed.last().entries;

        // Somebody can delete the sets with the addresses, and leave the source.
        if !before.is_empty() && !reader.has_any(&state::parts(&self.name)) {
            let delete = format!("delete listsource {}", quoted(&self.name));
            return Some(
                Message::from("the list was deleted without ")
                    .mention(delete)
                    .then(", and the download would create it again"),
            );
        }

        // The planner compares the whole download with the stored list. That is enough for a single file, but among several, a large file
        // hides the loss in a small one. After an edit, the numbers of the last download do not describe the stored list.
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

    /// Records a success. `left_out` has the warnings about the entries that the list omits.
    async fn record_success(mut self, left_out: Vec<String>) {
        // A command with new URLs has stored its ListSource only with the write.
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

    /// Records a failure. A command that fails to set new URLs records nothing, because its ListSource is not stored.
    async fn record_failure(&self, error: &DownloadError) {
        let Some(followed) = &self.followed else { return };
        let member = self.cluster.member.0;
        let mut attempt = followed.last();

        if let DownloadError::Declined(_, pause) = error {
            attempt.declined = attempt.declined.saturating_add(1);
            attempt.retry_after = pause.unwrap_or_default().as_secs();
        } else {
            attempt.declined = 0;
            attempt.retry_after = 0;
        }

        let problem = match error {
            DownloadError::Unreachable(why) => {
                // The members try one after the other. If this one has failed before, a new round begins with it.
                let has_failed_before = !attempt.unreachable_from.insert(member);
                if has_failed_before {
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

    /// Stores an attempt, with the next number, this member and the present time.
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
