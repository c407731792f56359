//! The API's listener on the Unix socket, for root and for the user that runs the node.

use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use super::person;
use appliance_cluster::access::caller::{Caller, Identity, Proof};
use appliance_cluster::access::role::Role;
use appliance_cluster::records::author::Provenance;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::bind::{self, ListenError};
use super::connection::{self, Protocol, Responder};
use super::limits::Activity;

/// Open connections at a time. More wait until one ends.
const CONNECTIONS_MAX: usize = 128;

/// The socket's name in the run directory.
pub const SOCKET: &str = "appliance.sock";

/// A bound socket that does not accept yet. Dropping it removes the file.
#[derive(Debug)]
pub struct SocketListener {
    listener: UnixListener,
    path: PathBuf,
}

impl SocketListener {
    /// Creates the run directory and the socket in it. Replaces a socket that no process listens on, which a killed
    /// node has left.
    pub async fn bind(run_dir: &Path) -> Result<SocketListener, ListenError> {
        let failed =
            |attempt| move |source| ListenError::RunDirectory { path: run_dir.to_owned(), attempt, source };
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(run_dir)
            .map_err(failed("cannot be created"))?;
        let path = run_dir.join(SOCKET);
        if UnixStream::connect(&path).await.is_ok() {
            return Err(ListenError::SocketInUse { path });
        }
        // The socket gets its mode before its name, so no other user can connect in between.
        let temporary = run_dir.join(format!("{SOCKET}.new"));
        remove(&temporary).map_err(failed("cannot remove an old socket"))?;
        let listener = UnixListener::bind(&temporary).map_err(failed("cannot create a socket"))?;
        std::fs::set_permissions(&temporary, std::fs::Permissions::from_mode(0o600))
            .and_then(|()| std::fs::rename(&temporary, &path))
            .map_err(failed("cannot create a socket"))?;
        Ok(SocketListener { listener, path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Serves until shutdown, then gives the requests in progress a moment to finish.
    pub async fn serve(self, responder: Responder, shutdown: CancellationToken) {
        let connections = self.accept(responder, shutdown).await;
        connection::drain(connections).await;
    }

    /// Accepts until shutdown and returns the open connections.
    pub(crate) async fn accept(&self, responder: Responder, shutdown: CancellationToken) -> JoinSet<()> {
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                accepted = self.listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
                Some(_) = connections.join_next() => continue,
                () = shutdown.cancelled() => return connections,
            };
            let Some((stream, _)) = bind::pause_if_failed(accepted).await else { continue };
            let (mut caller, responder, shutdown) =
                (local_caller(&stream), responder.clone(), shutdown.clone());
            connections.spawn(async move {
                let _counted = responder.count_connection("unix");
                if caller.identity != Identity::Anonymous
                    && let Some(process) = stream.peer_cred().ok().and_then(|peer| peer.pid())
                {
                    caller.provenance.person = person::behind(process).await;
                }
                // No TLS, so no ALPN: all clients of the socket speak HTTP/1.
                connection::serve(stream, Protocol::Http1, caller, responder, Activity::default(), shutdown)
                    .await;
            });
        }
    }
}

impl Drop for SocketListener {
    fn drop(&mut self) {
        // The next start replaces the file in any case. Without it, `ctl` reports at once that no node runs.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Identifies the caller by the uid that the kernel reports. Users other than root and the node's own are anonymous.
fn local_caller(stream: &UnixStream) -> Caller {
    let (address, identity) = match stream.peer_cred() {
        Err(_) => ("unix".to_owned(), Identity::Anonymous),
        Ok(peer) => {
            let own = rustix::process::geteuid().as_raw();
            let identity = match peer.uid() {
                0 => Identity::User { name: "root".to_owned(), role: Role::Admin },
                uid if uid == own => Identity::User { name: format!("uid:{uid}"), role: Role::Admin },
                _ => Identity::Anonymous,
            };
            (format!("unix:{}", peer.uid()), identity)
        }
    };
    Caller {
        identity,
        address,
        member: None,
        proof: Proof::Connection,
        provenance: Provenance::default(),
        connected: Instant::now(),
        is_local: true,
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_is_private_and_refuses_a_second_node() {
        let directory = tempfile::tempdir().expect("tempdir");
        let run_dir = directory.path().join("run");
        let first = SocketListener::bind(&run_dir).await.expect("bound");
        let mode = std::fs::metadata(first.path()).expect("metadata").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);

        let error = SocketListener::bind(&run_dir).await.expect_err("in use").to_string();
        assert!(error.contains("another appliance process uses it"), "{error}");
    }

    #[tokio::test]
    async fn socket_of_a_killed_process_is_replaced() {
        let directory = tempfile::tempdir().expect("tempdir");
        let old = UnixListener::bind(directory.path().join(SOCKET)).expect("bound");
        drop(old);
        let socket = SocketListener::bind(directory.path()).await.expect("bound again");
        UnixStream::connect(socket.path()).await.expect("answers");
    }

    #[tokio::test]
    async fn caller_on_the_socket_has_the_uid_of_its_process() {
        let (ours, _theirs) = UnixStream::pair().expect("pair");
        let caller = local_caller(&ours);
        let uid = rustix::process::geteuid().as_raw();
        assert_eq!(caller.address, format!("unix:{uid}"));
        assert!(matches!(caller.identity, Identity::User { role: Role::Admin, .. }));
    }
}
