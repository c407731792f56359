//! Refuses direct changes of policy if the `SafetySettings` require a trial.

use appliance_resources::kinds::safety_settings::SAFETY_SETTINGS;
use appliance_resources::{AnyResource, Kind, ResourceKey, Status};
use appliance_storage::Key;

use super::Api;
use super::call::Call;
use super::registry::dependents::dependents;
use super::respond::ApiError;

impl Api {
    /// Checks the deletion of an object, and of the endpoints that are deleted with a Node. A deletion can need several
    /// transactions, so this comes before the first one.
    pub(super) fn check_required_trial_of_deletion(
        &self,
        call: &Call<'_>,
        deleted: &ResourceKey,
    ) -> Result<(), ApiError> {
        if deleted.kind != Kind::Node {
            return self.check_required_trial(call, deleted);
        }
        let records = dependents(self.registry.reader(), deleted)?.dependents;
        let mut keys = records.iter().filter_map(|record| ResourceKey::parse(record.key.as_str()?));
        keys.try_for_each(|dependent| self.check_required_trial(call, &dependent))
    }

    /// Checks a write of this object. Staged policies need no trial, because they have no effect on packets.
    pub(super) fn check_required_trial(
        &self,
        call: &Call<'_>,
        changed: &ResourceKey,
    ) -> Result<(), ApiError> {
        let is_staged = matches!(
            changed.kind,
            Kind::StagedGlobalNetworkPolicy | Kind::StagedNetworkPolicy | Kind::StagedKubernetesNetworkPolicy
        );
        if is_staged || !Kind::POLICY.contains(&changed.kind) {
            return Ok(());
        }
        let key = ResourceKey::global(Kind::SafetySettings, SAFETY_SETTINGS);
        if self.registry.reader().get(&Key::from(key.path()))?.is_none() {
            return Ok(());
        }
        let AnyResource::SafetySettings(settings) = self.registry.current(&key)?.resource else {
            return Ok(());
        };
        let user = call.caller.name();
        if !settings.spec.require_trial || settings.spec.exempt_users.iter().any(|exempt| exempt == user) {
            return Ok(());
        }
        let why = "the SafetySettings require a trial for changes of policy: add --confirm 60s to \"appliance ctl\" \
                   apply, patch, edit, label or delete, use rollback without --now, or create a Trial";
        Err(Status::forbidden(changed.kind, &changed.name, why).into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::api::harness::{Harness, Reply, endpoint, policy};
    use crate::auth::role::Role;

    const TRANSACTIONS: &str = "/apis/appliance/v1/transactions";

    /// Writes the same policy in each way that the API offers.
    async fn writes(api: &Harness) -> Vec<Reply> {
        let mut object = policy("p", "default");
        object["kind"] = "GlobalNetworkPolicy".into();
        object["apiVersion"] = "projectcalico.org/v3".into();
        let operation = json!({"operations": [{"operation": "apply", "object": object}]});
        vec![
            api.post("globalnetworkpolicies", policy("new", "default")).await,
            api.merge("globalnetworkpolicies/p", json!({"spec": {"order": 5}})).await,
            api.post(TRANSACTIONS, operation).await,
            api.delete("globalnetworkpolicies/p", Value::Null).await,
        ]
    }

    #[tokio::test]
    async fn direct_changes_are_refused_if_a_trial_is_required() {
        let api = Harness::start_upgraded().await;
        api.post("globalnetworkpolicies", policy("p", "default")).await;
        let mut of_node = endpoint("e");
        of_node["spec"]["node"] = "n9".into();
        assert_eq!(api.post("hostendpoints", of_node).await.code, 201);
        assert_eq!(api.post("nodes", json!({"metadata": {"name": "n9"}})).await.code, 201);
        let settings = json!({"metadata": {"name": "default"},
            "spec": {"requireTrial": true, "exemptUsers": ["deploy-bot"]}});
        let path = "/apis/appliance/v1/safetysettings";
        assert_eq!(api.post(path, settings).await.code, 201);
        for refused in writes(&api.as_role("ana", Role::Operator)).await {
            assert_eq!(refused.code, 403, "{}", refused.summary());
            assert!(refused.summary().contains("add --confirm 60s"), "{}", refused.summary());
        }
        let unchanged = api.merge("globalnetworkpolicies/p", json!({"spec": {"tier": "default"}})).await;
        assert_eq!(unchanged.code, 200, "{}", unchanged.summary());
        let with_endpoint = api.delete("nodes/n9", Value::Null).await.summary();
        assert!(with_endpoint.contains("require a trial"), "{with_endpoint}");
        let dry_run = api.post("globalnetworkpolicies?dryRun=All", policy("new", "default")).await;
        assert_eq!(dry_run.code, 201, "{}", dry_run.summary());
        let staged = api.post("stagedglobalnetworkpolicies", policy("staged", "default")).await;
        assert_eq!(staged.code, 201, "{}", staged.summary());
        for accepted in writes(&api.as_role("deploy-bot", Role::Operator)).await {
            assert!(accepted.code < 300, "{}", accepted.summary());
        }
        let other = json!({"metadata": {"name": "other"}, "spec": {}});
        assert_eq!(api.post(path, other).await.code, 422, "there is only one object");
    }
}
