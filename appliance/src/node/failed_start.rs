//! What a node still does if it cannot start, for example on a full disk. systemd repeats the start, but that may fail for days.
//!
//! The node leaves the reason in a file for `status`. On a gateway, it also switches on the forwarding that its last ruleset needs, so that
//! the machines behind it stay online. If the host has only its fallback, the open SSH port follows the server.

use std::fs;

use appliance_agent::enforce::enforcer::Enforcer;
use appliance_protocol::path::START_ERROR_FILE;
use appliance_server::listen::unix_listener::SOCKET;
use tokio::net::UnixStream;

use crate::config::Config;

/// Does all this after a failed start, unless another node runs on this host.
pub(super) async fn clean_up(config: &Config, reason: &str) {
    if UnixStream::connect(config.run_dir.join(SOCKET)).await.is_err() {
        leave_reason(config, reason);
        Enforcer::forward_for_last_ruleset(config.enforcer()).await;
        Enforcer::follow_ssh_in_fallback(config.enforcer()).await;
    }
}

/// Lets `status` say why the node does not run.
pub(super) fn leave_reason(config: &Config, reason: &str) {
    // The log has the reason too.
    let _ = fs::write(config.run_dir.join(START_ERROR_FILE), reason);
}

/// Forgets the reason, after a start has succeeded or the node was reset.
pub(crate) fn clear(config: &Config) {
    let _ = fs::remove_file(config.run_dir.join(START_ERROR_FILE));
}
