//! `POST /cluster/open`: a removed node stops enforcing its copy of the policy. This is the last step of `leave --open`.
//!
//! The node restarts for this. The client repeats the request until the response says that the host is open.

use appliance_cluster::data_dir::left_open;
use appliance_protocol::members::Opening;
use appliance_resources::{EnforcementState, Message, Status};
use http::StatusCode;

use crate::admin::conflict;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;

pub(crate) fn post(api: &Api, call: &Call<'_>) -> Answer {
    // Only root at the local socket is trusted, because a removed node does not learn that credentials were revoked.
    if !call.caller.is_at_socket() {
        return Err(Status::forbidden_path("only root on this host can open it".to_owned()).into());
    }
    let cluster = api.cluster();
    if !cluster.removed {
        let message = Message::from("this host is a member of its cluster; run ").mention("leave --open");
        return Err(conflict(message));
    }

    if !left_open::is_set(&cluster.data_dir) {
        left_open::set(&cluster.data_dir, cluster.member).map_err(Status::internal)?;
        cluster.restart.request(format!("{} has opened this host", call.caller.name()));
    }

    let state = api.options.report.borrow().state;
    let has_old_rules = matches!(state, EnforcementState::WaitingForSync | EnforcementState::Failed);
    let open = !cluster.restart.is_requested() && !has_old_rules;
    Ok(response::json(StatusCode::OK, &Opening { open }))
}
