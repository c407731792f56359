//! Lets the planner, which turns commands into objects, run in `ctl` and read the stored objects through the API. `suggest` and the web
//! page use this.
//!
//! The planner is synchronous, and cannot wait for a request. So a read that is not cached yet returns nothing and is noted. `calculate`
//! then fetches the noted reads and runs the planner again, until no read is missing.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_planner::facts::Past;
use appliance_planner::rollback::Rollback;
use appliance_planner::source::{PlanError, Source};
use appliance_resources::command::ObjectName;
use appliance_resources::network::HostNetwork;
use appliance_resources::{AnyResource, Kind, ResourceKey, TrialPhase, Unknown};

use crate::client::Client;
use crate::client::api_path::{collection_path, object_path, with_query};
use crate::commands::past;
use crate::commands::stored;
use crate::exit::CommandError;
use crate::response::decode;

#[derive(Default)]
pub(crate) struct RemoteSource {
    /// The results of the reads that were fetched.
    known: BTreeMap<Read, Vec<AnyResource>>,
    /// The reads that the current run needs, and that are not fetched yet.
    missing: RefCell<BTreeSet<Read>>,
    /// The objects that the open trial writes. `None` stands for a deletion.
    on_trial: BTreeMap<ResourceKey, Option<AnyResource>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Read {
    Object(ResourceKey),
    /// The objects of a kind that match a label selector.
    List(Kind, String),
    /// The Nodes at an earlier revision.
    NodesAt(u64),
}

impl RemoteSource {
    pub(crate) async fn calculate<T>(
        client: &Client,
        calculation: impl Fn(&dyn Source) -> Result<T, PlanError>,
    ) -> Result<T, CommandError> {
        let mut source = RemoteSource::default();
        source.read_trial(client).await?;
        loop {
            let result = calculation(&source);
            let missing = source.missing.take();
            if missing.is_empty() {
                return Ok(result.map_err(PlanError::into_message)?);
            }
            for read in missing {
                let objects = read.run(client).await?;
                source.known.insert(read, objects);
            }
        }
    }

    async fn read_trial(&mut self, client: &Client) -> Result<(), CommandError> {
        for trial in Read::List(Kind::Trial, String::new()).run(client).await? {
            let AnyResource::Trial(trial) = trial else { continue };
            if trial.status.phase != Some(TrialPhase::Open) {
                continue;
            }
            for written in trial.spec.put {
                let Ok(mut object) = AnyResource::from_value(written.into(), Unknown::Keep) else { continue };
                object.set_defaults();
                self.on_trial.insert(object.key(), Some(object));
            }
            for deleted in trial.spec.delete.iter().filter_map(ResourceKey::of_deletion) {
                self.on_trial.insert(deleted, None);
            }
        }
        Ok(())
    }

    fn read(&self, read: Read) -> &[AnyResource] {
        if let Some(objects) = self.known.get(&read) {
            return objects;
        }
        self.missing.borrow_mut().insert(read);
        &[]
    }
}

impl Source for RemoteSource {
    fn get(&self, key: &ResourceKey) -> Result<Option<AnyResource>, PlanError> {
        Ok(self.read(Read::Object(key.clone())).first().cloned())
    }

    fn list(&self, kind: Kind, labels: &str) -> Result<Vec<AnyResource>, PlanError> {
        Ok(self.read(Read::List(kind, labels.to_owned())).to_vec())
    }

    /// Returns nothing, because the lists from the API include the bans already.
    fn bans(&self, _: &dyn Fn(&ipnet::IpNet) -> bool, _: usize) -> Result<Vec<AnyResource>, PlanError> {
        Ok(Vec::new())
    }

    fn on_trial(&self) -> &BTreeMap<ResourceKey, Option<AnyResource>> {
        &self.on_trial
    }

    /// The API has only the addresses of the Node. They are used for warnings alone.
    fn addresses(&self, host: &str, _interface: &str) -> Result<Vec<IpAddr>, PlanError> {
        let node =
            self.read(Read::List(Kind::Node, String::new())).iter().find(|node| node.meta().name == host);
        let Some(AnyResource::Node(node)) = node else { return Ok(Vec::new()) };
        Ok(node.spec.addresses.iter().filter_map(|entry| entry.address.parse().ok()).collect())
    }

    fn network(&self, _host: &str) -> Result<Option<HostNetwork>, PlanError> {
        Ok(None)
    }

    /// Returns nothing, because only the planning of lists needs these addresses, and the node does that.
    fn member_addresses(&self) -> Result<Vec<IpAddr>, PlanError> {
        Ok(Vec::new())
    }

    fn joined_after(&self, host: &str, revision: u64) -> Result<bool, PlanError> {
        Ok(self.read(Read::NodesAt(revision)).iter().all(|node| node.meta().name != host))
    }
}

impl Read {
    async fn run(&self, client: &Client) -> Result<Vec<AnyResource>, CommandError> {
        match self {
            Read::Object(key) => Ok(Vec::from_iter(stored::find(client, key).await?)),
            Read::List(kind, labels) => {
                let path = with_query(&collection_path(*kind, None), &[("labelSelector", Some(labels))]);
                stored::items(*kind, client.get(&path).await?)
            }
            Read::NodesAt(revision) => match past::list_at(client, Kind::Node, None, *revision, &[]).await {
                // The history keeps policy for longer than Nodes. Without the old Nodes, all hosts stay protected, which errs on the safe
                // side.
                Err(error) if error.is_expired() => Ok(Vec::new()),
                list => stored::items(Kind::Node, list?),
            },
        }
    }
}

/// Reads what a rollback needs from the history.
pub(crate) async fn read_past(client: &Client, rollback: &Rollback) -> Result<Past, CommandError> {
    let mut history = Past::default();
    if let Some(undone) = rollback.undone() {
        let revision =
            client.get(&object_path(&ResourceKey::global(Kind::Revision, undone.to_string()))).await?;
        let changed: Option<Vec<ObjectName>> = decode(&revision["spec"]["changes"])?;
        history.undone.extend(changed.iter().flatten().filter_map(ObjectName::key));
    }
    let lists: BTreeSet<(Kind, Option<String>)> = match rollback.keys(&history.undone) {
        Some(keys) => {
            keys.iter().map(|key| (key.kind, Some(format!("metadata.name={}", key.name)))).collect()
        }
        None => Kind::POLICY.map(|kind| (kind, None)).into(),
    };
    for (kind, name) in lists {
        let list =
            past::list_at(client, kind, None, rollback.revision, &[("fieldSelector", name.as_deref())]).await;
        history.objects.extend(stored::items(kind, list?)?);
    }
    Ok(history)
}
