//! Closes a TCP socket of another process, as `ss --kill` does. The kernel needs `CONFIG_INET_DIAG_DESTROY`.

use std::io;
use std::net::SocketAddr;

use rustix::net::netlink::SOCK_DIAG;

use super::connection::{TCP, encode};
use crate::nft::netlink::Socket;
use crate::nft::netlink::wire::{Message, NLM_F_ACK, Writer};

const GET_SOCKET: u16 = 20;
const DESTROY_SOCKET: u16 = 21;
/// The positions of the state and the cookie in `struct inet_diag_msg`.
const STATE_POSITION: usize = 1;
const COOKIE_POSITION: usize = 44;
const LISTENING: u8 = 10;

/// The id of a socket in the kernel.
type Cookie = [u8; 8];
const ANY_COOKIE: Cookie = [0xff; 8];

/// Closes the socket of a connection. Fails if this host has none.
///
/// If the connection does not exist, the kernel finds the listening socket of the port instead, and would close the whole service.
/// So the socket is read first, and closed by its cookie.
pub(super) fn destroy(local: SocketAddr, remote: SocketAddr) -> io::Result<()> {
    let (mut netlink, mut found) = (Socket::open(Some(SOCK_DIAG))?, None);
    netlink.ask(
        GET_SOCKET,
        0,
        |request| identify(request, [local, remote], ANY_COOKIE),
        |answer| found = connected(&answer),
    )?;
    let cookie = found.ok_or(io::ErrorKind::NotFound)?;
    netlink
        .ask(DESTROY_SOCKET, NLM_F_ACK, |request| identify(request, [local, remote], cookie), |_| {})
        .map(drop)
}

/// Writes `struct inet_diag_req_v2`.
fn identify(request: &mut Writer, ends: [SocketAddr; 2], cookie: Cookie) {
    let (all_states, any_interface) = ([0xff; 4], [0; 4]);
    let mut bytes = [[encode(ends[0].ip()).0, TCP, 0, 0], all_states].concat();
    bytes.extend(ends.iter().flat_map(|end| end.port().to_be_bytes()));
    bytes.extend(ends.iter().flat_map(|end| encode(end.ip()).1.into_iter().chain([0; 12]).take(16)));
    bytes.extend(any_interface.into_iter().chain(cookie));
    request.raw(&bytes);
}

/// The cookie of a socket that does not listen.
fn connected(answer: &Message<'_>) -> Option<Cookie> {
    let cookie = answer.payload.get(COOKIE_POSITION..)?.first_chunk()?;
    (*answer.payload.get(STATE_POSITION)? != LISTENING).then_some(*cookie)
}
