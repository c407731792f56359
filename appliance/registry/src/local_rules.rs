//! Keeps the rules and blocks that commands with `--local` add. They apply only to this host, always have an end, and are not in the store.
//!
//! They are saved in a file in the run directory, each with its end on the monotonic clock and with the id of the boot. So they survive a
//! restart of the node, a full disk and a change of the time, but no reboot.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use appliance_analysis::evaluator::Changes;
use appliance_cluster::data_dir::files;
use appliance_dataplane::local_rules::{LocalObject, LocalObjects};
use appliance_resources::compact::CollectMap;
use appliance_resources::{AnyResource, Kind, Status, Unknown};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::error::ApiError;
use crate::policy_cache::changes;

const FILE: &str = "local-rules.json";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Upper limit for the local objects of a host. Each has a set in the kernel, and a line in each report.
pub(crate) const LOCAL_OBJECTS_MAX: u16 = 64;

/// The local objects of this host. Clones share them.
#[derive(Clone, Default)]
pub struct LocalRules {
    objects: watch::Sender<LocalObjects>,
    /// The path of the file, once [`LocalRules::open`] has set it. Each change of the objects holds this lock.
    file: Arc<Mutex<Option<PathBuf>>>,
}

/// The form of a [`LocalObject`] in the file.
#[derive(Serialize, Deserialize)]
struct Saved {
    boot: String,
    object: Value,
    /// The end of the object, as a reading of the monotonic clock.
    ends: Duration,
    timer: u16,
    description: Option<String>,
}

impl LocalRules {
    /// Loads the objects that the previous process has saved in this directory, and saves later changes there.
    pub fn open(&self, run_dir: &Path) {
        let path = run_dir.join(FILE);
        match files::read_json::<Vec<Saved>>(&path) {
            Ok(saved) => {
                let objects = saved.into_iter().flatten().filter_map(Saved::into_object);
                self.objects.send_replace(objects.map(|local| (local.object.key(), local)).collect_map());
            }
            Err(error) => tracing::warn!("the local rules of this host end now: {error}"),
        }
        *self.file.lock().unwrap_or_else(PoisonError::into_inner) = Some(path);
    }

    pub fn subscribe(&self) -> watch::Receiver<LocalObjects> {
        self.objects.subscribe()
    }

    /// The objects for an evaluator of this host.
    pub fn changes(&self) -> Changes {
        self.objects
            .borrow()
            .iter()
            .map(|(key, local)| (key.clone(), Some(local.object.clone())))
            .collect_map()
    }

    /// The objects for another member, which reads them with [`decode`].
    pub fn encode(&self) -> Vec<Value> {
        self.objects.borrow().values().map(|local| local.object.to_value()).collect()
    }

    /// Removes each object at its end, and runs until it is aborted. The kernel ends the rules even without this task.
    pub async fn remove_expired(self) {
        let mut objects = self.subscribe();
        loop {
            let next = objects.borrow_and_update().values().map(|local| local.ends).min();
            tokio::select! {
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {
                    let (_file, now) = (self.file.lock(), Instant::now());
                    self.objects.send_modify(|objects| objects.retain(|_, local| now < local.ends));
                }
                _ = objects.changed() => {}
            }
        }
    }

    /// Saves and publishes what `change` makes of the objects, unless it fails.
    pub(crate) fn change<T>(
        &self,
        change: impl FnOnce(&mut LocalObjects) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        let file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let mut objects = self.objects.borrow().clone();
        let result = change(&mut objects)?;
        if objects == *self.objects.borrow() {
            return Ok(result);
        }

        if let Some(path) = &*file {
            let saved: Vec<Saved> = objects.values().map(Saved::new).collect();
            files::write_json(path, &saved).map_err(Status::internal)?;
        }
        self.objects.send_replace(objects);
        Ok(result)
    }
}

/// Reads the local objects of another host, which may be restricted.
pub fn decode(objects: &[Value]) -> Changes {
    let bounded = &objects[..objects.len().min(LOCAL_OBJECTS_MAX.into())];
    let mut objects = changes::of_request(bounded, &[]).unwrap_or_default();
    objects
        .retain(|key, _| matches!(key.kind, Kind::Tier | Kind::GlobalNetworkPolicy | Kind::GlobalNetworkSet));
    objects
}

impl Saved {
    fn new(local: &LocalObject) -> Saved {
        Saved {
            boot: boot_id(),
            object: local.object.to_value(),
            ends: monotonic_time() + local.ends.saturating_duration_since(Instant::now()),
            timer: local.timer,
            description: local.description.clone(),
        }
    }

    /// `None` if the object has ended.
    fn into_object(self) -> Option<LocalObject> {
        if self.boot != boot_id() {
            return None;
        }
        Some(LocalObject {
            object: AnyResource::from_value(self.object, Unknown::Keep).ok()?,
            ends: Instant::now().checked_add(self.ends.checked_sub(monotonic_time())?)?,
            timer: self.timer,
            description: self.description,
        })
    }
}

fn monotonic_time() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

fn boot_id() -> String {
    std::fs::read_to_string(BOOT_ID).unwrap_or_default()
}
