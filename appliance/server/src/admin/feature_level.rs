//! `POST /cluster/feature-level`: raises the feature level without waiting for the members that are unreachable.
//!
//! The feature level says which features the cluster may use, and normally rises when all members are upgraded. A member that is too old
//! for the new level keeps its last ruleset until its upgrade.

use std::collections::BTreeSet;

use appliance_cluster::members::raise_feature_level::{self, Raised};
use appliance_cluster::records::MemberId;
use appliance_protocol::members::{Done, LevelRaised, RaiseLevel};
use appliance_registry::error::ApiError;
use appliance_resources::Reason;
use bytes::Bytes;
use http::StatusCode;

use super::{decode, status};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;

pub(crate) async fn raise(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let RaiseLevel {} = decode(body)?;
    let reachable = status::status(api).await?.members.into_iter().filter(|member| member.reachable);
    let reachable: BTreeSet<MemberId> = reachable.filter_map(|member| member.id.parse().ok()).collect();
    let is_reachable = |id| reachable.contains(&id);
    match raise_feature_level::raise_without_unreachable(api.cluster(), &call.author()?, is_reachable).await?
    {
        Raised::To { level, without } => {
            let mut message = format!("the feature level of the cluster is {level} now");
            if !without.is_empty() {
                let names = without.join(", ");
                message.push_str(&format!(
                    "; until their upgrade, these hosts keep their last ruleset: {names}"
                ));
            }
            tracing::warn!("{message}, by {}", call.caller.name());
            let answer = LevelRaised { done: Done::new(message), feature_level: level, without };
            Ok(response::json(StatusCode::OK, &answer))
        }
        Raised::HeldBack { level, by } => {
            let message = match by.as_slice() {
                [] => format!("the feature level is already {level}, the highest that the members support"),
                by => format!(
                    "the feature level stays at {level}, the highest that these members support: {}; upgrade or \
                     stop them first",
                    by.join(", ")
                ),
            };
            Err(ApiError::new(409, Some(Reason::Conflict), message))
        }
    }
}

#[cfg(test)]
mod tests {
    use appliance_cluster::members::raise_feature_level::follow_members;
    use appliance_cluster::records::feature_level::{self, supported};
    use appliance_cluster::records::{self, MemberId, MemberRecord, author, record_store};
    use appliance_storage::Key;
    use serde_json::json;
    use time::OffsetDateTime;

    use crate::harness::Harness;

    /// Writes the record of a member that supports a level.
    async fn member(api: &Harness, level: u32) {
        let id = MemberId(7);
        let record =
            MemberRecord { feature_level: level, ..MemberRecord::new(id, "n7", OffsetDateTime::UNIX_EPOCH) };
        let put = record_store::put(records::member_key(id), &record).expect("encodes");
        let author = author::node("n1", "test");
        api.cluster.records.txn(author, Vec::new(), vec![put]).await.expect("written");
    }

    fn level(api: &Harness) -> u32 {
        feature_level::of_cluster(api.cluster.records.reader()).expect("readable")
    }

    #[tokio::test]
    async fn level_rises_when_all_members_support_it() {
        let api = Harness::start().await;
        member(&api, supported() - 1).await;
        follow_members(&api.cluster).await.expect("updated");
        assert_eq!(level(&api), supported() - 1);
        member(&api, supported()).await;
        follow_members(&api.cluster).await.expect("updated");
        assert_eq!(level(&api), supported());
    }

    #[tokio::test]
    async fn nothing_can_be_changed_while_a_member_is_below_the_floor() {
        let api = Harness::start().await;
        let tier = json!({"metadata": {"name": "t"}, "spec": {"order": 1}});

        member(&api, feature_level::FLOOR - 1).await;
        for refused in [api.post("tiers", tier.clone()).await, api.post("/cluster/tokens", json!({})).await] {
            assert!(refused.summary().contains("these members are too old: n7"), "{}", refused.summary());
        }

        member(&api, feature_level::FLOOR).await;
        assert_eq!(api.post("tiers", tier).await.code, 201);
    }

    #[tokio::test]
    async fn operator_raises_the_level_although_a_member_does_not_answer() {
        let api = Harness::start().await;
        member(&api, 0).await;
        let status = api.send("GET", "/cluster/status", &[], "").await.value();
        assert_eq!(status["featureLevel"], 0);
        let raised = api.send("POST", "/cluster/feature-level", &[], json!({}).to_string()).await;
        assert_eq!((raised.code, &raised.value()["without"]), (200, &json!(["n7"])), "{}", raised.summary());
        assert_eq!(level(&api), supported());
        let status = api.send("GET", "/cluster/status", &[], "").await.value();
        assert_eq!(status["featureLevel"], supported());
        assert!(status["alarms"].to_string().contains("n7 needs an upgrade"), "{status}");
        let again = api.send("POST", "/cluster/feature-level", &[], "").await;
        assert_eq!(again.code, 409, "{}", again.summary());
        let key = Key::from(records::FEATURE_LEVEL);
        assert!(api.cluster.records.reader().get(&key).expect("readable").is_some());
    }
}
