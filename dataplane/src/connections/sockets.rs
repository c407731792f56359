//! Finds the TCP sockets of other processes, and closes them as `ss --kill` does. For that, the kernel needs `CONFIG_INET_DIAG_DESTROY`.

use std::io;
use std::net::SocketAddr;

use appliance_host::netlink::Socket;
use appliance_host::netlink::wire::{Message, NLM_F_ACK, Writer, encode_address};
use appliance_resources::packet::TCP;
use rustix::net::netlink::SOCK_DIAG;

/// `SOCK_DIAG_BY_FAMILY` and `SOCK_DESTROY`, two requests of the kernel's sock_diag interface.
const GET_SOCKET: u16 = 20;
const DESTROY_SOCKET: u16 = 21;
/// The positions of the state and the cookie in `struct inet_diag_msg`.
const STATE_POSITION: usize = 1;
const COOKIE_POSITION: usize = 44;
const LISTENING: u8 = 10;

/// The id of a socket in the kernel.
type Cookie = [u8; 8];
const ANY_COOKIE: Cookie = [0xff; 8];

/// The socket that receives the packets of a connection. If the connection does not exist, this is the one that listens on the port.
enum Found {
    Connected(Cookie),
    Listening,
}

/// Closes the socket of a connection. Fails if this host has none.
///
/// Without the cookie, the kernel could close the listening socket instead, and with it the whole service.
pub(super) fn destroy(local: SocketAddr, remote: SocketAddr) -> io::Result<()> {
    let Some(Found::Connected(cookie)) = find(local, remote) else {
        return Err(io::ErrorKind::NotFound.into());
    };
    let request = |request: &mut Writer| identify(request, [local, remote], cookie);
    Socket::open(Some(SOCK_DIAG))?.ask(DESTROY_SOCKET, NLM_F_ACK, request, |_| {}).map(drop)
}

/// Whether this host is the server of a connection: it has a socket for the connection, and listens on its local port.
pub(super) fn is_accepted(local: SocketAddr, remote: SocketAddr) -> bool {
    matches!(find(local, remote), Some(Found::Connected(_)))
        && matches!(find(local, SocketAddr::new(remote.ip(), 0)), Some(Found::Listening))
}

fn find(local: SocketAddr, remote: SocketAddr) -> Option<Found> {
    let request = |request: &mut Writer| identify(request, [local, remote], ANY_COOKIE);
    let mut found = None;
    Socket::open(Some(SOCK_DIAG)).ok()?.ask(GET_SOCKET, 0, request, |answer| found = read(&answer)).ok()?;
    found
}

/// Writes the `struct inet_diag_req_v2` that selects one socket. `ends` are its local and its remote address.
fn identify(request: &mut Writer, ends: [SocketAddr; 2], cookie: Cookie) {
    let (all_states, any_interface) = ([0xff; 4], [0; 4]);
    let mut bytes = [[encode_address(ends[0].ip()).0, TCP, 0, 0], all_states].concat();
    bytes.extend(ends.iter().flat_map(|end| end.port().to_be_bytes()));
    bytes.extend(ends.iter().flat_map(|end| encode_address(end.ip()).1.into_iter().chain([0; 12]).take(16)));
    bytes.extend(any_interface.into_iter().chain(cookie));
    request.raw(&bytes);
}

fn read(answer: &Message<'_>) -> Option<Found> {
    match *answer.payload.get(STATE_POSITION)? {
        LISTENING => Some(Found::Listening),
        _ => answer.payload.get(COOKIE_POSITION..)?.first_chunk().copied().map(Found::Connected),
    }
}
