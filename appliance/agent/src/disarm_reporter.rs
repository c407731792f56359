//! Copies the records of `disarm`, `arm` and `--local` from the data directory to the store, so that all administrators see them.
//!
//! The commands work without a node and without a quorum, so the copies can come later.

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

/// Between two attempts to write to the store.
const RETRY: Duration = Duration::from_secs(10);

/// Records that are copied at once. Older ones stay in the data directory.
const COPIED_MAX: usize = 200;

pub struct DisarmReporter {
    pub registry: Registry,
    pub node_name: String,
    /// The file with the records.
    pub records: PathBuf,
    pub report: watch::Receiver<NodeReportStatus>,
}

impl DisarmReporter {
    /// Copies new records after the start, and whenever the host is opened or closed.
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

    /// Each record becomes a revision, so the history shows all of them.
    async fn copy(&self) -> Result<(), ApiError> {
        let records = read(&self.records).map_err(Status::internal)?;
        if records.is_empty() {
            return Ok(());
        }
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

/// Records a local rule. The cluster reads the end of a disarm from the last record, so the new one repeats it.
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

/// Until when the host is open. The report says it in its message.
fn disarmed(report: &NodeReportStatus) -> Option<String> {
    (report.state == EnforcementState::Disarmed).then(|| report.message.clone())
}
