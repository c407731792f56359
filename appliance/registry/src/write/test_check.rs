//! Tells a client about the PolicyTest cases that its write breaks. Depending on `onFailure` of its test, a broken case refuses the write
//! ([`refusal`]) or only adds a warning to the response ([`TestCheck::warn`]).

use std::sync::{Arc, Mutex, PoisonError};

use appliance_analysis::policy_tests::CaseReport;
use appliance_resources::{Message, OnFailure, Reason, ResourceKey, Status, StatusCause, StatusDetails};

use crate::error::ApiError;

/// Maximum number of cases in an answer. The others are counted.
const LISTED_MAX: usize = 20;

/// How the PolicyTests apply to the writes of one request, and where their warnings go.
#[derive(Clone, Debug)]
pub struct TestCheck {
    /// The client has asked to write without the tests.
    pub is_skipped: bool,
    warnings: Warnings,
}

impl TestCheck {
    pub fn new(is_skipped: bool, warnings: Warnings) -> TestCheck {
        TestCheck { is_skipped, warnings }
    }

    /// Adds a warning for each case.
    pub fn warn(&self, broken: &[CaseReport]) {
        let listed = broken.iter().take(LISTED_MAX);
        self.warnings.add(listed.map(|case| format!("PolicyTest {} fails: {}", case.name(), case.message)));
        if broken.len() > LISTED_MAX {
            self.warnings.add([format!("PolicyTest cases that fail, too: {}", broken.len() - LISTED_MAX)]);
        }
    }
}

/// The error for a write of `object`, if one of the cases refuses it. `kubectl` prints only the causes, and `ctl` the message.
pub(crate) fn refusal(object: &ResourceKey, broken: &[CaseReport]) -> Option<ApiError> {
    let refusing: Vec<&CaseReport> =
        broken.iter().filter(|case| case.on_failure == OnFailure::Refuse).collect();
    let count = match refusing.len() {
        0 => return None,
        1 => "1 test case".to_owned(),
        count => format!("{count} test cases"),
    };

    let cause = |case: &CaseReport| StatusCause {
        reason: StatusCause::TEST_FAILED.to_owned(),
        field: format!("PolicyTest {}", case.name()),
        message: case.explanation(),
    };
    let causes: Vec<StatusCause> = refusing.into_iter().take(LISTED_MAX).map(cause).collect();

    let lines: Vec<String> =
        causes.iter().map(|cause| format!("  {}: {}\n", cause.field, cause.message)).collect();
    let message = format!(
        "the change breaks {count}:\n{}Correct the change or the test, or add --skip-tests REASON to the command",
        lines.concat()
    );

    let (kind, name) = (object.kind.name().to_owned(), object.name.clone());
    let details = Some(StatusDetails { kind, name, causes, ..StatusDetails::default() });
    Some(Status { details, ..Status::failure(422, Reason::Invalid, message) }.into())
}

/// The warnings for the response to one request. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Warnings(Arc<Mutex<Vec<Message>>>);

impl Warnings {
    pub fn add(&self, warnings: impl IntoIterator<Item = impl Into<Message>>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(warnings.into_iter().map(Into::into));
    }

    pub fn take(&self) -> Vec<Message> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
