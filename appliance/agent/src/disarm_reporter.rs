//! Copies the records of `disarm`, `arm` and `--local` from the data directory to the store, so that all administrators see them.
//!
//! These commands change the rules of one host directly: `disarm` opens the host, `arm` closes it again, and `--local` adds a rule only
//! there. They work without a node and without a quorum, so each appends a line to a file, and this task copies the lines when it can.

use std::path::{Path, PathBuf};
use std::time::Duration;

use appliance_cluster::data_dir::files::{self, FileError};
use appliance_cluster::data_dir::layout;
use appliance_cluster::records::author;
use appliance_registry::error::ApiError;
use appliance_registry::registry::Registry;
use appliance_registry::write::Write;
use appliance_resources::{
    AnyResource, Disarm, DisarmSpec, EnforcementState, Kind, NodeReportStatus, ObjectMeta, ResourceKey,
    Status,
};
use tokio::sync::watch;

/// How long `disarm` and `arm` wait for the disk to accept their record. A disk that fails may never answer.
pub const DISK_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a failed write to the store.
const RETRY: Duration = Duration::from_secs(10);

/// Upper limit for the records that one pass copies. Older ones remain only in the data directory.
const COPIED_MAX: usize = 200;

pub struct DisarmReporter {
    pub registry: Registry,
    pub node_name: String,
    /// The file with the records.
    pub records: PathBuf,
    pub report: watch::Receiver<NodeReportStatus>,
}

impl DisarmReporter {
    /// Copies new records after the start, whenever the host is disarmed or armed, and whenever its local rules change.
    pub async fn run(mut self) {
        let mut local_rules = self.registry.local_rules().subscribe();
        loop {
            let reported = disarmed(&self.report.borrow_and_update());
            local_rules.mark_unchanged();
            while let Err(error) = self.copy().await {
                tracing::debug!("cannot copy the record of a disarm to the store, will try again: {error}");
                tokio::time::sleep(RETRY).await;
            }

            tokio::select! {
                changed = self.report.wait_for(|report| disarmed(report) != reported) => if changed.is_err() { return },
                _ = local_rules.changed() => {}
            }

            // The command changes the kernel before it writes the record.
            tokio::time::sleep(DISK_TIMEOUT).await;
        }
    }

    /// Writes each new record to the Disarm object of this host. Each write is a revision, so the history shows all records.
    async fn copy(&self) -> Result<(), ApiError> {
        let records = read(&self.records).map_err(Status::internal)?;
        if records.is_empty() {
            return Ok(());
        }

        // The stored object has the last record that was copied.
        let key = ResourceKey::global(Kind::Disarm, &self.node_name);
        let copied = match self.registry.find(&key).await? {
            Some(AnyResource::Disarm(last)) => {
                records.iter().rposition(|record| *record == last.spec).map_or(0, |last| last + 1)
            }
            _ => 0,
        };
        let first = copied.max(records.len().saturating_sub(COPIED_MAX));

        for spec in records.into_iter().skip(first) {
            let DisarmSpec { login, command, reason, .. } = &spec;
            let reason = match reason.as_str() {
                "" => format!("{login} ran appliance {command}"),
                reason => format!("{login} ran appliance {command}: {reason}"),
            };
            let disarm = Disarm { metadata: ObjectMeta::named(&self.node_name), spec };
            Write::by_node(&self.registry, author::node(&self.node_name, &reason)).put(disarm.into()).await?;
        }
        Ok(())
    }
}

/// Appends the record of a local rule to the file. The cluster reads the end of a disarm from the last record, so while the host is
/// disarmed, the new record repeats that end.
pub fn append(data_dir: &Path, mut record: DisarmSpec, is_disarmed: bool) -> Result<(), FileError> {
    let path = data_dir.join(layout::DATAPLANE).join(layout::DISARMS);
    if is_disarmed {
        record.until = read(&path)?.pop().and_then(|last| last.until);
    }
    files::append_line(&path, &serde_json::to_string(&record).unwrap_or_default())
}

fn read(path: &Path) -> Result<Vec<DisarmSpec>, FileError> {
    let text = files::read_text(path)?.unwrap_or_default();
    Ok(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
}

/// The message of the report while the host is disarmed. It names the end of the disarm, so it changes when that end does.
fn disarmed(report: &NodeReportStatus) -> Option<String> {
    (report.state == EnforcementState::Disarmed).then(|| report.message.clone())
}
