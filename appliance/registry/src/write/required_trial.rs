//! Refuses direct changes of policy by clients if the `SafetySettings` require a trial.
//!
//! Programs apply the same files regularly, so a write that changes nothing needs no trial.

use appliance_resources::kinds::safety_settings::SAFETY_SETTINGS;
use appliance_resources::{AnyResource, Kind, ResourceKey, Status};
use appliance_storage::{Author, Key, Op};

use super::dependents::dependents;
use crate::error::ApiError;
use crate::registry::Registry;

impl Registry {
    /// Checks the deletion of an object, and of the endpoints that are deleted with a Node. A deletion can need several
    /// transactions, so this comes before the first one.
    pub fn check_required_trial_of_deletion(
        &self,
        author: &Author,
        deleted: &ResourceKey,
    ) -> Result<(), ApiError> {
        if deleted.kind != Kind::Node {
            return self.check_required_trial(author, deleted);
        }
        let records = dependents(&self.reader, deleted)?.dependents;
        self.check_keys(author, records.iter().map(|record| &record.key))
    }

    /// Checks the operations of a transaction.
    pub fn check_required_trial_of_ops(&self, author: &Author, ops: &[Op]) -> Result<(), ApiError> {
        self.check_keys(author, ops.iter().map(Op::key))
    }

    fn check_keys<'a>(&self, author: &Author, keys: impl Iterator<Item = &'a Key>) -> Result<(), ApiError> {
        let mut objects = keys.filter_map(|key| ResourceKey::parse(key.as_str()?));
        objects.try_for_each(|changed| self.check_required_trial(author, &changed))
    }

    /// Checks a change of this object. Staged policies need no trial, because they have no effect on packets.
    pub fn check_required_trial(&self, author: &Author, changed: &ResourceKey) -> Result<(), ApiError> {
        let is_staged = matches!(
            changed.kind,
            Kind::StagedGlobalNetworkPolicy | Kind::StagedNetworkPolicy | Kind::StagedKubernetesNetworkPolicy
        );
        if !self.is_for_client() || is_staged || !Kind::POLICY.contains(&changed.kind) {
            return Ok(());
        }
        let key = ResourceKey::global(Kind::SafetySettings, SAFETY_SETTINGS);
        if self.reader.get(&Key::from(key.path()))?.is_none() {
            return Ok(());
        }
        let AnyResource::SafetySettings(settings) = self.current(&key)?.resource else {
            return Ok(());
        };
        if !settings.spec.require_trial || settings.spec.exempt_users.contains(&author.name) {
            return Ok(());
        }
        let why = "the SafetySettings require a trial for changes of policy: add --confirm 60s to \"appliance ctl\" \
                   apply, patch, edit, label or delete, use rollback without --now, or create a Trial";
        Err(Status::forbidden(changed.kind, &changed.name, why).into())
    }
}
