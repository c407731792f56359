//! A TestRun runs all cases of the stored PolicyTests.

use appliance_analysis::policy_tests::CaseReport;
use serde::{Deserialize, Serialize};

use super::query;

query!("TestRun", "testruns", TestRunRequest => TestRunStatus);

/// The spec of a TestRun.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TestRunRequest {}

/// The status of a TestRun.
#[derive(Serialize, Deserialize)]
pub struct TestRunStatus {
    /// The revision of the policy and of the tests.
    pub revision: u64,
    /// Whether all cases have passed.
    pub passed: bool,
    /// The result of each case.
    pub cases: Vec<CaseReport>,
}
