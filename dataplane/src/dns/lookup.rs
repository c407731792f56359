//! Asks the servers in `resolv.conf` for the addresses of a name.
//!
//! The C library would not say whether one family has no address or has failed, and would try the search domains.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use appliance_host::network::resolvers;
use appliance_resources::rule::domain;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::dns::message::{Response, ResponseStatus, query};
use crate::dns::names::Names;
use crate::nft::Family;

/// How long one server may take.
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Without an extension, a response over UDP has 512 bytes. Some servers send more.
const DATAGRAM_BYTES: usize = 4_096;

/// The addresses of one family. There are none if the name does not exist.
pub(super) struct Answer {
    pub(super) addresses: BTreeSet<IpAddr>,
    pub(super) ttl: Duration,
}

/// Whether the learner sees the response to a lookup of the node.
#[derive(Clone, Copy)]
pub(super) enum Visibility<'a> {
    /// It admits the addresses, as it does for any program.
    Visible,
    /// It ignores the response, so the lookup opens no address.
    Hidden(&'a Names),
}

/// The addresses of a name in both families. The error says why there is none. The lookup opens no address in `names`.
pub async fn addresses_of(name: &str, names: &Names) -> Result<BTreeSet<IpAddr>, String> {
    if !domain::is_name(name) {
        return Err("it is no exact name".to_owned());
    }
    // Programs would use this entry, from which the host learns nothing.
    if let Some(address) = resolvers::in_hosts_file(name) {
        return Err(format!("its /etc/hosts has the address {address}, which no rule by name admits"));
    }
    let (mut addresses, mut why) = (BTreeSet::new(), "it has no address in DNS".to_owned());
    for (_, result) in both_families(name, Visibility::Hidden(names)).await {
        match result {
            Ok(answer) => addresses.extend(answer.addresses),
            Err(error) => why = error,
        }
    }
    if addresses.is_empty() { Err(why) } else { Ok(addresses) }
}

/// The result for each family. An error describes the failure of the last server.
pub(super) async fn both_families(
    name: &str,
    visibility: Visibility<'_>,
) -> [(Family, Result<Answer, String>); 2] {
    let servers = resolvers::of_programs();
    let (v4, v6) = tokio::join!(
        one_family(&servers, name, Family::V4, visibility),
        one_family(&servers, name, Family::V6, visibility)
    );
    [(Family::V4, v4), (Family::V6, v6)]
}

async fn one_family(
    servers: &[SocketAddr],
    name: &str,
    family: Family,
    visibility: Visibility<'_>,
) -> Result<Answer, String> {
    let mut failure = String::new();
    for server in servers {
        let why = match timeout(SERVER_TIMEOUT, ask(*server, name, family, visibility)).await {
            Ok(Ok(Response { status: ResponseStatus::Answer, addresses, ttl, .. })) => {
                let addresses =
                    addresses.into_iter().filter(|address| Family::of_address(*address) == family);
                return Ok(Answer { addresses: addresses.collect(), ttl: Duration::from_secs(ttl.into()) });
            }
            Ok(Ok(Response { status: ResponseStatus::Refused, .. })) => "refuses the query".to_owned(),
            Ok(Ok(Response { status: ResponseStatus::Failed, .. })) => "reports a failure".to_owned(),
            Ok(Err(error)) => format!("is not usable: {error}"),
            Err(_) => "does not respond".to_owned(),
        };
        failure = format!("the DNS server {} {why}", server.ip());
    }
    Err(failure)
}

/// Sends one query over UDP, and again over TCP if the response is truncated.
async fn ask(
    server: SocketAddr,
    name: &str,
    family: Family,
    visibility: Visibility<'_>,
) -> io::Result<Response> {
    // An attacker must guess this number and the port to forge a response.
    let id = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))? as u16;
    if let Visibility::Hidden(names) = visibility {
        names.book().hide_query(id, name, names.now());
    }
    let query = query(id, name, family);
    let parse =
        |bytes: &[u8]| Response::parse(bytes).filter(|response| response.id == id && response.name == name);

    let any = Family::of_address(server.ip()).unspecified();
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;
    let mut bytes = vec![0; DATAGRAM_BYTES];
    loop {
        let length = socket.recv(&mut bytes).await?;
        match parse(&bytes[..length]) {
            Some(response) if response.is_truncated => break,
            Some(response) => return Ok(response),
            None => {}
        }
    }

    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&(query.len() as u16).to_be_bytes()[..], &query].concat()).await?;
    bytes.resize(stream.read_u16().await?.into(), 0);
    stream.read_exact(&mut bytes).await?;
    parse(&bytes)
        .filter(|response| !response.is_truncated)
        .ok_or_else(|| io::Error::other("its response is malformed"))
}
