//! Deletes the objects of a host in the transaction that removes its member from the cluster. The removed host does not enforce that
//! change, so it needs no trial.

use appliance_planner::purge;
use appliance_resources::ResourceKey;
use appliance_storage::{Author, Compare, Op};

use super::plan::{Purpose, Refused};
use super::test_check::{TestCheck, Warnings};
use super::{ClientAddresses, Write, command};
use crate::error::ApiError;
use crate::options::WriteOptions;
use crate::parallel::off_runtime;
use crate::planner_source::StoreSource;
use crate::registry::Registry;

/// The removal of one host.
pub struct Purge<'a> {
    pub host: &'a str,
    /// The conditions and the writes that remove its member. Each attempt asks for them again.
    pub removal: &'a (dyn Fn() -> Result<(Vec<Compare>, Vec<Op>), ApiError> + Sync),
    /// Whether a PolicyTest that would fail afterwards does not stop it.
    pub skips_tests: bool,
    pub dry_run: bool,
}

impl Registry {
    /// The objects that belong to a host alone.
    pub fn objects_of_host(&self, host: &str) -> Result<Vec<ResourceKey>, ApiError> {
        let object_plan = purge::plan(&StoreSource::new(self)?, host)?;

        Ok(object_plan.changes().map(|step| step.key.clone()).collect())
    }

    /// Removes the member together with the objects that belong to its host alone, and returns the keys of these objects.
    pub async fn purge(&self, author: Author, request: &Purge<'_>) -> Result<Vec<ResourceKey>, ApiError> {
        let tests = TestCheck::new(request.skips_tests, Warnings::default());
        let write = Write::by_client(self, author, &tests, ClientAddresses::default());

        let mut deleted = Vec::new();
        let plan = || {
            let source = StoreSource::new(self)?;
            let object_plan = off_runtime(|| purge::plan(&source, request.host)).map_err(ApiError::from)?;
            let changes = command::changes(&object_plan);
            deleted = changes.iter().map(|change| change.key.clone()).collect();

            let plan = write.plan_changes(&changes, &WriteOptions::default());
            let (mut plan, _) = plan.map_err(|refused| command::describe(refused, &changes))?;
            command::add_conditions(&mut plan, &object_plan, &source);
            plan.purpose = Purpose::Purge;

            let (compare, mut ops) = (request.removal)()?;
            ops.retain(|op| plan.ops.iter().all(|planned| planned.key() != op.key()));
            plan.compare.extend(compare);
            plan.ops.extend(ops);
            Ok((plan, ()))
        };

        write.run(None, request.dry_run, plan).await.map_err(Refused::into_first)?;
        Ok(deleted)
    }
}
