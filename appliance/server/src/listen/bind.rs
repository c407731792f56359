//! Binds TCP listeners, with errors that name the setting to change.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use tokio::net::TcpListener;

/// Connections that the kernel completes before they are accepted.
const BACKLOG: i32 = 1_024;

/// Pause after a failed accept. Too many open files or too little memory can be the reason, until connections end.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Why a listener cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error(
        "{what} address {address}: already in use by another process; stop that process, or set another address with {setting}"
    )]
    AddressInUse { what: &'static str, address: SocketAddr, setting: &'static str },
    #[error("{what} address {address}: cannot listen: {source}; set another address with {setting}")]
    Tcp { what: &'static str, address: SocketAddr, setting: &'static str, source: io::Error },
    #[error(
        "socket {path}: another appliance process uses it; stop that process, or set another directory with --run-dir"
    )]
    SocketInUse { path: PathBuf },
    #[error(
        "run directory {path}: {attempt}: {source}; make it writable, or set another directory with --run-dir"
    )]
    RunDirectory { path: PathBuf, attempt: &'static str, source: io::Error },
}

/// Binds the listener for other members, which the transport serves.
pub fn peers(wanted: SocketAddr) -> Result<TcpListener, ListenError> {
    tcp("peer", wanted, "--peer-listen").map(|(listener, _)| listener)
}

/// Binds a listener, and returns it with its actual address. `what` and `setting` name the listener and its flag in errors. `[::]` listens
/// on IPv4 too, and becomes `0.0.0.0` on a host without IPv6.
pub(crate) fn tcp(
    what: &'static str,
    wanted: SocketAddr,
    setting: &'static str,
) -> Result<(TcpListener, SocketAddr), ListenError> {
    let listener = match listen(wanted) {
        Err(error) if wanted.ip().is_unspecified() && lacks_ipv6(&error) => {
            listen((Ipv4Addr::UNSPECIFIED, wanted.port()).into())
        }
        listener => listener,
    };
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::AddrInUse => ListenError::AddressInUse { what, address: wanted, setting },
        _ => ListenError::Tcp { what, address: wanted, setting, source },
    };
    let listener = listener.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    // Without this, a restart fails while the kernel still has connections of the process before.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if address.is_ipv6() {
        // `[::]` means both families, whatever the default of the host.
        sockopt::set_ipv6_v6only(&socket, !address.ip().is_unspecified())?;
    }
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, BACKLOG)?;
    TcpListener::from_std(std::net::TcpListener::from(socket))
}

/// Whether the error means that the host has no IPv6. The code depends on how IPv6 was switched off.
fn lacks_ipv6(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL))
}

/// Logs a failed accept and pauses.
pub(crate) async fn pause_if_failed<T>(accepted: io::Result<T>) -> Option<T> {
    match accepted {
        Ok(accepted) => Some(accepted),
        Err(error) => {
            tracing::warn!("cannot accept a connection: {error}");
            tokio::time::sleep(ACCEPT_PAUSE).await;
            None
        }
    }
}
