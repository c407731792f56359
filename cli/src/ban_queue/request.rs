//! Sends one queued command to the socket of a node, as `ctl` would have sent it.

use std::path::Path;

use appliance_protocol::request::Request;

use super::file::Entry;
use crate::client::{Client, ClientOptions};
use crate::config::Connection;
use crate::console::Console;
use crate::error::ClientError;
use crate::write::gate;

/// The HTTP codes after which a retry can succeed: too many requests, unavailable, timeout, and a full disk.
const TEMPORARY: [u16; 4] = [429, 503, 504, 507];

/// Why a queued command has not taken effect.
pub enum SendError {
    /// A retry can succeed.
    Temporary(String),
    /// The cluster does not accept the command.
    Refused(String),
}

/// Sends the command once. The caller decides about a retry.
pub async fn send(socket: &Path, entry: &Entry) -> Result<(), SendError> {
    match create_command(socket, entry).await {
        Ok(()) => Ok(()),
        Err(error) if is_temporary(&error) => Err(SendError::Temporary(error.to_string())),
        Err(error) => Err(SendError::Refused(error.to_string())),
    }
}

async fn create_command(socket: &Path, entry: &Entry) -> Result<(), ClientError> {
    let options = ClientOptions { reason: entry.reason.clone(), changes: true, ..ClientOptions::default() };
    let mut client = Client::new(&Connection::Socket(socket.to_owned()), options, &Console::silent())?;
    client.set_session(entry.session.clone());
    client.set_tun_ports(entry.tun_ports.clone());

    let checked = gate::for_blocks(&entry.spec);
    let checked =
        checked.ok_or_else(|| ClientError::Local("only a block or an unblock can be queued".into()))?;

    // A response that this version cannot read must not count as a refusal, because the ban is stored.
    client.write(&checked, &entry.spec.clone().with_json_response()).await?;
    Ok(())
}

fn is_temporary(error: &ClientError) -> bool {
    match error {
        ClientError::Api(api) => TEMPORARY.contains(&api.code),
        ClientError::OutcomeUnknown(_) | ClientError::ConnectionLost(_) => true,
        other => other.is_connection(),
    }
}
