//! Refuses direct changes of policy if the `SafetySettings` require a trial.

use appliance_resources::kinds::safety_settings::SAFETY_SETTINGS;
use appliance_resources::{AnyResource, Kind, ResourceKey, Status};
use appliance_storage::Key;

use super::Api;
use super::call::Call;
use super::respond::ApiError;

impl Api {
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
                   apply, patch or delete, use rollback without --now, or create a Trial";
        Err(Status::forbidden(changed.kind, &changed.name, why).into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::api::harness::{Harness, Reply, policy};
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
        let settings = json!({"metadata": {"name": "default"},
            "spec": {"requireTrial": true, "exemptUsers": ["deploy-bot"]}});
        let path = "/apis/appliance/v1/safetysettings";
        assert_eq!(api.post(path, settings).await.code, 201);
        for refused in writes(&api.as_role("ana", Role::Operator)).await {
            assert_eq!(refused.code, 403, "{}", refused.summary());
            assert!(refused.summary().contains("add --confirm 60s"), "{}", refused.summary());
        }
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
