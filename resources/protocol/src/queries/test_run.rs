//! The response to a TestRun, which runs all cases of the stored PolicyTests.

use appliance_analysis::policy_tests::CaseReport;
use serde::{Deserialize, Serialize};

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
