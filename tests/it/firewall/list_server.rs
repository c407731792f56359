//! An HTTPS server for lists, in the namespace of a test. On the same port, it is also a proxy that leads only to itself.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use appliance_tests::eventually::TIMEOUT;
use appliance_tests::netns::Host;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use rustls_pki_types::PrivateKeyDer;
use socket2::SockRef;
use tempfile::NamedTempFile;

pub(super) const PORT: u16 = 8443;

/// An address that is not private. The certificate has it too.
pub(super) const PUBLIC: &str = "198.51.100.200";

pub(super) struct ListServer {
    address: Ipv4Addr,
    listener: TcpListener,
    certificate: NamedTempFile,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// By path.
    responses: BTreeMap<String, String>,
    /// The head of each request.
    requests: Vec<String>,
}

impl ListServer {
    pub(super) fn start(host: &Host) -> ListServer {
        let keys = rcgen::generate_simple_self_signed([host.ipv4.to_string(), PUBLIC.to_owned()]).unwrap();
        let certificate = NamedTempFile::new().unwrap();
        std::fs::write(&certificate, keys.cert.pem()).unwrap();
        let key = PrivateKeyDer::try_from(keys.signing_key.serialize_der()).unwrap();
        let config = ServerConfig::builder().with_no_client_auth();
        let config = Arc::new(config.with_single_cert(vec![keys.cert.der().clone()], key).unwrap());
        let listener = host.namespace.inside(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).unwrap());
        let state = Arc::<Mutex<State>>::default();
        let (accepting, shared) = (listener.try_clone().unwrap(), state.clone());
        std::thread::spawn(move || {
            while let Ok((stream, _)) = accepting.accept() {
                // A client that does not trust the certificate closes its connection.
                let _ = serve(stream, config.clone(), &shared);
            }
        });
        ListServer { address: host.ipv4, listener, certificate, state }
    }

    /// The environment of a node that trusts this server, and uses no proxy of the machine.
    pub(super) fn environment(&self) -> [(&str, &str); 3] {
        [("SSL_CERT_FILE", self.certificate.path().to_str().unwrap()), ("https_proxy", ""), ("no_proxy", "")]
    }

    /// Publishes a file, and returns its URL.
    pub(super) fn publish(&self, path: &str, file: &str) -> String {
        self.respond(path, &format!("200 OK\r\nContent-Length: {}\r\n\r\n{file}", file.len()))
    }

    /// Sets a response, from its status code on, and returns its URL.
    pub(super) fn respond(&self, path: &str, response: &str) -> String {
        self.state.lock().unwrap().responses.insert(path.to_owned(), format!("HTTP/1.1 {response}"));
        format!("https://{}:{PORT}{path}", self.address)
    }

    /// The number of requests that had this text.
    pub(super) fn requests(&self, text: &str) -> usize {
        self.state.lock().unwrap().requests.iter().filter(|head| head.contains(text)).count()
    }
}

impl Drop for ListServer {
    fn drop(&mut self) {
        // This ends the thread.
        let _ = SockRef::from(&self.listener).shutdown(std::net::Shutdown::Both);
    }
}

fn serve(mut stream: TcpStream, config: Arc<ServerConfig>, state: &Mutex<State>) -> io::Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut first = [0];
    stream.peek(&mut first)?;
    if first == *b"C" {
        read_head(&mut stream, state)?;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    }
    let mut stream = StreamOwned::new(ServerConnection::new(config).unwrap(), stream);
    let head = read_head(&mut stream, state)?;
    let response = state.lock().unwrap().responses[head.split(' ').nth(1).unwrap()].clone();
    stream.write_all(response.as_bytes())?;
    stream.conn.send_close_notify();
    stream.flush()
}

fn read_head(stream: &mut impl Read, state: &Mutex<State>) -> io::Result<String> {
    let (mut head, mut byte) = (String::new(), [0]);
    while !head.ends_with("\r\n\r\n") {
        stream.read_exact(&mut byte)?;
        head.push(char::from(byte[0]));
    }
    state.lock().unwrap().requests.push(head.clone());
    Ok(head)
}
