//! Asks the kernel which interfaces lead to the ends of a connection, as `ip route get` does. Conntrack does not know them.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::net::UnixDatagram;

use rustix::io::Errno;
use rustix::net::netdevice;

use crate::netlink::Socket;
use crate::netlink::wire::{Message, Writer, attribute, encode_address};

const GET_ROUTE: u16 = 26;
/// The size of `struct rtmsg`, and the position of the route's type in it.
const ROUTE_BYTES: usize = 12;
const TYPE_POSITION: usize = 7;
const DESTINATION: u16 = 1;
const SOURCE: u16 = 2;
const OUTPUT_INTERFACE: u16 = 4;
/// `RTN_LOCAL` and `RTN_BROADCAST`.
const LOCAL: u8 = 2;
const BROADCAST: u8 = 3;

/// A socket for such queries.
pub struct Routes {
    netlink: Socket,
    /// The name of an interface can be asked on any socket.
    names: UnixDatagram,
}

struct Route {
    r#type: u8,
    interface: u32,
}

impl Routes {
    /// Fails without netlink.
    pub fn open() -> io::Result<Routes> {
        Ok(Routes { netlink: Socket::open(None)?, names: UnixDatagram::unbound()? })
    }

    /// The interfaces to the client and to the server. `None` stands for this host.
    pub fn interfaces(
        &mut self,
        client: IpAddr,
        server: IpAddr,
    ) -> io::Result<(Option<String>, Option<String>)> {
        let [client_type, server_type] =
            [client, server].map(|end| self.route(end, None).ok().map(|route| route.r#type));
        let (is_sender, is_receiver) = (client_type == Some(LOCAL), server_type == Some(LOCAL));

        // Without a default route, the kernel finds no route to 255.255.255.255.
        let is_for_all =
            server.is_multicast() || server == Ipv4Addr::BROADCAST || server_type == Some(BROADCAST);

        // Routing rules can choose the interface by the address of this host.
        let arriving = (!is_sender).then(|| self.interface(client, is_receiver.then_some(server)));

        // A broadcast or multicast from another machine ends at this host too.
        let ends_here = is_receiver || (is_for_all && !is_sender);
        let leaving = (!ends_here).then(|| self.interface(server, is_sender.then_some(client)));
        Ok((arriving.transpose()?, leaving.transpose()?))
    }

    /// Whether the route to an address has the type `unreachable`, `prohibit` or `blackhole`.
    pub fn rejects(&mut self, to: IpAddr) -> bool {
        let errno = self.route(to, None).err().and_then(|error| Errno::from_io_error(&error));

        matches!(errno, Some(Errno::HOSTUNREACH | Errno::ACCESS | Errno::INVAL))
    }

    /// The interface that leads to an address. `None` stands for this host.
    pub(crate) fn leaving(&mut self, to: IpAddr) -> io::Result<Option<String>> {
        let route = self.route(to, None)?;
        if route.r#type == LOCAL {
            return Ok(None);
        }
        Ok(Some(netdevice::index_to_name(&self.names, route.interface)?))
    }

    fn interface(&mut self, to: IpAddr, from: Option<IpAddr>) -> io::Result<String> {
        let index = self.route(to, from)?.interface;
        Ok(netdevice::index_to_name(&self.names, index)?)
    }

    fn route(&mut self, to: IpAddr, from: Option<IpAddr>) -> io::Result<Route> {
        let request = |request: &mut Writer| {
            let (family, destination) = encode_address(to);
            let bits = if to.is_ipv4() { 32 } else { 128 };
            let mut header = [0; ROUTE_BYTES];
            header[..3].copy_from_slice(&[family, bits, if from.is_some() { bits } else { 0 }]);
            request.raw(&header);
            request.attribute(DESTINATION, &destination);
            if let Some(from) = from {
                let (_, source) = encode_address(from);
                request.attribute(SOURCE, &source);
            }
        };

        let mut found = None;
        self.netlink.ask(GET_ROUTE, 0, request, |answer| found = route(&answer))?;
        found.ok_or_else(|| io::ErrorKind::NetworkUnreachable.into())
    }
}

fn route(answer: &Message<'_>) -> Option<Route> {
    let interface = attribute(answer.payload.get(ROUTE_BYTES..)?, OUTPUT_INTERFACE)?;
    Some(Route {
        r#type: *answer.payload.get(TYPE_POSITION)?,
        interface: u32::from_ne_bytes(interface.try_into().ok()?),
    })
}
