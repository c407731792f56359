//! HTTP status codes for the errors of `members`, `join` and `pki`, which do not depend on HTTP.

use appliance_consensus::ChangeError;
use appliance_resources::{Reason, Status};

use crate::api::error::{ApiError, unavailable};
use crate::auth::token::TokenRefusal;
use crate::join::refusal::JoinRefusal;
use crate::members::member_client::RequestError;
use crate::members::membership::MembershipError;
use crate::members::record_store::RecordStoreError;
use crate::pki::authority::IssueError;
use crate::pki::ca_rotation::RotationError;
use crate::pki::issuer::IssuerError;

impl From<RecordStoreError> for ApiError {
    fn from(error: RecordStoreError) -> ApiError {
        let status = match &error {
            RecordStoreError::Uncertain => Status::timeout(&error),
            error if error.is_temporary() => unavailable(error),
            error => Status::internal(error),
        };
        status.into()
    }
}

impl From<IssuerError> for ApiError {
    fn from(error: IssuerError) -> ApiError {
        match error {
            // The client can try another node.
            IssuerError::NoAuthority | IssuerError::Issue(IssueError::NoKey) => unavailable(error).into(),
            IssuerError::Issue(IssueError::Request(_)) => Status::bad_request(error.to_string()).into(),
            IssuerError::Ca(_) | IssuerError::Issue(_) => Status::internal(error).into(),
            IssuerError::Records(error) => error.into(),
        }
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> ApiError {
        match error {
            RequestError::Refused { reason, .. } => ApiError::new(403, Some(Reason::Forbidden), reason),
            RequestError::Records(error) => error.into(),
            // The client can try another node.
            error => unavailable(error).into(),
        }
    }
}

impl From<RotationError> for ApiError {
    fn from(error: RotationError) -> ApiError {
        match error {
            RotationError::Unfinished | RotationError::Waiting(_) | RotationError::NotRotating => {
                ApiError::new(409, Some(Reason::Conflict), error.to_string())
            }
            RotationError::Ca(error) => Status::internal(error).into(),
        }
    }
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> ApiError {
        match error {
            ChangeError::NoLeader | ChangeError::Busy | ChangeError::Stopped => unavailable(error).into(),
            ChangeError::Uncertain => Status::timeout(error).into(),
            ChangeError::Refused { .. } => ApiError::new(409, Some(Reason::Conflict), error.to_string()),
        }
    }
}

impl From<MembershipError> for ApiError {
    fn from(error: MembershipError) -> ApiError {
        match error {
            MembershipError::Unknown(_) => ApiError::new(404, Some(Reason::NotFound), error.to_string()),
            MembershipError::Conflict => unavailable(error).into(),
            MembershipError::Change(error) => error.into(),
            MembershipError::Records(error) => error.into(),
        }
    }
}

impl From<JoinRefusal> for ApiError {
    fn from(refusal: JoinRefusal) -> ApiError {
        let (code, reason) = match &refusal {
            JoinRefusal::Malformed(_)
            | JoinRefusal::Loopback { .. }
            | JoinRefusal::Issue(IssuerError::Issue(IssueError::Request(_))) => (400, Reason::BadRequest),
            JoinRefusal::Protocol { .. } | JoinRefusal::Outdated { .. } => (426, Reason::BadRequest),
            JoinRefusal::Clock { .. } => (412, Reason::BadRequest),
            JoinRefusal::Token(TokenRefusal::UsedUp { .. })
            | JoinRefusal::NoProof { .. }
            | JoinRefusal::Removed { .. } => (403, Reason::Forbidden),
            JoinRefusal::Token(_) => (401, Reason::Unauthorized),
            JoinRefusal::OtherCluster { .. }
            | JoinRefusal::NameTaken { .. }
            | JoinRefusal::AddressTaken { .. }
            | JoinRefusal::IdRemoved(_)
            | JoinRefusal::IdTaken(_)
            | JoinRefusal::Change(ChangeError::Refused { .. }) => (409, Reason::Conflict),
            // The new node repeats its request, to this or another member. This completes the join, even if the first
            // request was committed.
            JoinRefusal::TooManyJoins
            | JoinRefusal::Copy { .. }
            | JoinRefusal::Conflict
            | JoinRefusal::Change(_)
            | JoinRefusal::Issue(IssuerError::NoAuthority | IssuerError::Issue(IssueError::NoKey)) => {
                (503, Reason::ServiceUnavailable)
            }
            JoinRefusal::Records(error) | JoinRefusal::Issue(IssuerError::Records(error))
                if error.is_temporary() =>
            {
                (503, Reason::ServiceUnavailable)
            }
            JoinRefusal::Records(_) | JoinRefusal::Issue(_) => (500, Reason::InternalError),
        };
        ApiError::new(code, Some(reason), refusal.to_string())
    }
}

#[cfg(test)]
mod tests {
    use appliance_consensus::ProposeError;

    use super::*;

    #[test]
    fn uncertain_write_is_a_timeout_and_other_failed_writes_can_be_retried() {
        let reason = |error: ProposeError| ApiError::from(RecordStoreError::from(error)).status().reason;
        assert_eq!(reason(ProposeError::NoLeader), Some(Reason::ServiceUnavailable));
        assert_eq!(reason(ProposeError::Busy), Some(Reason::ServiceUnavailable));
        assert_eq!(reason(ProposeError::Removed), Some(Reason::ServiceUnavailable));
        assert_eq!(reason(ProposeError::Uncertain), Some(Reason::Timeout));
    }
}
