//! Deletes the objects of hosts in the transaction that removes their members from the cluster. A removed host does not enforce that
//! change, so it needs no trial.

use std::collections::{BTreeMap, BTreeSet};

use appliance_planner::purge;
use appliance_resources::{AnyResource, ResourceKey};
use appliance_storage::{Author, Compare, Key, Op};

use super::plan::{Purpose, Refused};
use super::test_check::{TestCheck, Warnings};
use super::{ClientAddresses, Write, command};
use crate::error::ApiError;
use crate::options::WriteOptions;
use crate::parallel::off_runtime;
use crate::planner_source::StoreSource;
use crate::registry::Registry;

/// The removal of hosts, in one revision.
pub struct Purge<'a> {
    pub hosts: &'a BTreeSet<String>,
    /// The conditions and the writes that remove their members. Each attempt asks for them again.
    pub removal: &'a (dyn Fn() -> Result<(Vec<Compare>, Vec<Op>), ApiError> + Sync),
    /// Whether a PolicyTest that would fail afterwards does not stop it.
    pub skips_tests: bool,
    pub dry_run: bool,
}

impl Registry {
    /// For each of these hosts that has any, the objects that belong to it alone. One call reads all hosts and rules of the cluster.
    pub fn objects_of_hosts(
        &self,
        hosts: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, Vec<ResourceKey>>, ApiError> {
        let source = StoreSource::new(self)?;

        let mut keys: BTreeMap<String, Vec<ResourceKey>> = BTreeMap::new();
        let mut add = |host, object: &AnyResource| keys.entry(host).or_default().push(object.key());
        off_runtime(|| purge::for_each_object(&source, hosts, &mut add))?;
        Ok(keys)
    }

    /// Removes the members together with the objects that belong to their hosts alone.
    pub async fn purge(&self, author: Author, request: &Purge<'_>) -> Result<(), ApiError> {
        let tests = TestCheck::new(request.skips_tests, Warnings::default());
        let write = Write::by_client(self, author, &tests, ClientAddresses::default());

        let plan = || {
            let source = StoreSource::new(self)?;
            let object_plan = off_runtime(|| purge::plan(&source, request.hosts)).map_err(ApiError::from)?;
            let changes = command::changes(&object_plan);

            let plan = write.plan_changes(&changes, &WriteOptions::default());
            let (mut plan, _) = plan.map_err(|refused| command::describe(refused, &changes))?;
            command::add_conditions(&mut plan, &object_plan, &source);
            plan.purpose = Purpose::Purge;

            let (compare, mut ops) = (request.removal)()?;
            let planned: BTreeSet<Key> = plan.ops.iter().map(|op| op.key().clone()).collect();
            ops.retain(|op| !planned.contains(op.key()));
            plan.compare.extend(compare);
            plan.ops.extend(ops);
            Ok((plan, ()))
        };

        write.run(None, request.dry_run, plan).await.map_err(Refused::into_first)?;
        Ok(())
    }
}
