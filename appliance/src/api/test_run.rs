//! `POST /apis/appliance/v1/testruns`: runs all cases of the stored PolicyTests.

use appliance_resources::{Status, policy_tests};
use bytes::Bytes;
use serde_json::json;

use super::call::Call;
use super::options::Freshness;
use super::queries::{self, EmptySpec};
use super::{Answer, Api};

pub(super) async fn run(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let spec: EmptySpec = queries::read_spec(call, "TestRun", body)?;
    api.registry.wait_until_fresh(Freshness::Latest).await?;
    let (permit, stored) = (queries::permit().await?, api.registry.policy().await?);
    let status = tokio::task::spawn_blocking(move || {
        let (_permit, cases) = (permit, policy_tests::run(&stored.tracer));
        json!({"revision": stored.revision.0, "passed": cases.iter().all(|case| case.passed), "cases": cases})
    });
    queries::created("TestRun", &spec, &status.await.map_err(Status::internal)?)
}
