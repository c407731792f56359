//! `POST /apis/appliance/v1/testruns`: runs all cases of the stored PolicyTests.

use appliance_analysis::policy_tests;
use appliance_protocol::queries::QueryKind;
use appliance_protocol::queries::test_run::{TestRunRequest, TestRunStatus};
use appliance_registry::options::Freshness;
use appliance_resources::Status;
use bytes::Bytes;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::{queries, response};

pub(crate) async fn run(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let TestRunRequest {} = queries::read_request(call, body)?;
    api.registry.wait_until_fresh(Freshness::Latest).await?;
    let stored = api.registry.policy().await?;
    let revision = stored.revision.0;

    let run = queries::calculate(move |may_continue| {
        policy_tests::check_size(&stored.policy, may_continue).map(|()| {
            let cases = policy_tests::run(&stored.policy, may_continue).unwrap_or_default();
            (cases, policy_tests::nat_warnings(&stored.policy, may_continue))
        })
    });
    let (cases, warnings) = run.await?.map_err(Status::bad_request)?;

    let status = TestRunStatus { revision, passed: cases.iter().all(|case| case.passed), cases };
    Ok(response::warn(queries::created(TestRunRequest::KIND, &status)?, &warnings))
}
