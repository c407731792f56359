//! Queries over a connection that stays open: to the socket of a node, as `ctl` sends them, or to the server of the web page.

use std::cell::RefCell;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::Arc;

use appliance_tests::eventually::TIMEOUT;
use appliance_tests::netns::Namespace;
use appliance_tests::node::Node;
use appliance_tests::{prerequisites, process};
use serde_json::{Value, json};
use socket2::Socket;

pub(super) struct Queries {
    server: Server,
    connection: RefCell<Option<BufReader<Socket>>>,
}

enum Server {
    Node(PathBuf),
    Page { process: Child, host: Arc<Namespace>, address: SocketAddr, secret: String },
}

impl Queries {
    pub(super) fn to_node(node: &Node) -> Queries {
        Queries { server: Server::Node(node.socket()), connection: RefCell::default() }
    }

    /// Starts `ctl dashboard` on the host of the node.
    pub(super) fn to_page(node: &Node, host: &Arc<Namespace>) -> Queries {
        let mut command = host.command(&prerequisites::appliance().display().to_string());
        command.args(["ctl", "dashboard", "--no-open", "--socket"]).arg(node.socket());
        let mut process = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("start ctl");
        let mut url = String::new();
        BufReader::new(process.stdout.as_mut().expect("a pipe")).read_line(&mut url).expect("read the URL");
        let (address, secret) =
            url.trim().trim_start_matches("http://").split_once("/#secret=").expect("a URL");
        let address = address.parse().expect("an address");
        let server = Server::Page { process, host: Arc::clone(host), address, secret: secret.to_owned() };
        Queries { server, connection: RefCell::default() }
    }

    pub(super) fn is_page(&self) -> bool {
        matches!(self.server, Server::Page { .. })
    }

    /// The status in the response, or the message of the error.
    pub(super) fn ask(&self, plural: &str, spec: &Value) -> Result<Value, String> {
        let body = json!({"spec": spec}).to_string();
        let secret = match &self.server {
            Server::Node(_) => String::new(),
            Server::Page { secret, .. } => format!("appliance-secret: {secret}\r\n"),
        };
        let request = format!(
            "POST /apis/appliance/v1/{plural} HTTP/1.1\r\nhost: localhost\r\n{secret}\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        // The server closes an idle connection, so the second attempt has a new one.
        let response = self.exchange(&request).or_else(|_| self.exchange(&request));
        let mut response = response.map_err(|error| error.to_string())?;
        if response["status"].is_object() {
            Ok(response["status"].take())
        } else {
            Err(response["message"].to_string())
        }
    }

    fn exchange(&self, request: &str) -> io::Result<Value> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => BufReader::new(self.connect()?),
        };
        connection.get_mut().write_all(request.as_bytes())?;
        let mut length = 0;
        for line in connection.by_ref().lines() {
            let line = line?;
            if line.is_empty() {
                break;
            }
            if let Some(value) = line.strip_prefix("content-length: ") {
                length = value.parse().map_err(io::Error::other)?;
            }
        }
        let mut body = vec![0; length];
        connection.read_exact(&mut body)?;
        let response = serde_json::from_slice(&body)?;
        self.connection.replace(Some(connection));
        Ok(response)
    }

    fn connect(&self) -> io::Result<Socket> {
        let socket: Socket = match &self.server {
            Server::Node(path) => UnixStream::connect(path)?.into(),
            Server::Page { host, address, .. } => host.inside(|| TcpStream::connect(address))?.into(),
        };
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(socket)
    }
}

impl Drop for Queries {
    fn drop(&mut self) {
        if let Server::Page { process, .. } = &mut self.server {
            process::kill_tree(process);
        }
    }
}

/// The items of a list, which the API omits if it is empty.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
