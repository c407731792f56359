//! An API client over the Unix socket, with one HTTP/1.0 request for each connection. It is faster than starting `ctl`
//! for each request, and it detects an incomplete response of a killed node.

use std::io::{BufRead, BufReader, Error, ErrorKind, Read, Result, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

/// The time limit for a response. A healthy node is much faster, even on a slow machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A client of one node. An error means that there was no complete response, so the request may have been executed.
#[derive(Clone, Debug)]
pub struct Api {
    socket: PathBuf,
    timeout: Duration,
}

/// The events of a watch, until the node closes it or is killed.
#[derive(Debug)]
pub struct Events {
    lines: BufReader<UnixStream>,
}

/// A complete response.
#[derive(Clone, Debug)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The object, list or `Status`.
    pub body: Value,
    /// The `Retry-After` header in seconds.
    pub retry_after: Option<u64>,
}

/// The header of a response.
struct Head {
    status: u16,
    length: Option<usize>,
    retry_after: Option<u64>,
}

impl Api {
    /// A client for the node with this socket. The node may not run yet.
    #[must_use]
    pub fn new(socket: PathBuf) -> Api {
        Api { socket, timeout: TIMEOUT }
    }

    /// Sets the time limit for a response.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Api {
        self.timeout = timeout;
        self
    }

    /// Sends a request and reads the response.
    ///
    /// # Errors
    /// If the node does not run, or the response is incomplete.
    pub fn ask(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Response> {
        self.ask_with(method, path, &[], body)
    }

    /// Sends a request with more headers, and reads the response.
    ///
    /// # Errors
    /// If the node does not run, or the response is incomplete.
    pub fn ask_with(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<Response> {
        let (Head { status, length, retry_after }, rest) = self.send(method, path, headers, body)?;
        let body = serde_json::from_slice(&read_body(length, rest)?)
            .map_err(|error| Error::new(ErrorKind::InvalidData, error))?;
        Ok(Response { status, body, retry_after })
    }

    /// Reads a metric without labels from `/metrics`; `None` if it does not exist.
    ///
    /// # Errors
    /// If the node does not run, or the response is incomplete.
    pub fn metric(&self, name: &str) -> Result<Option<f64>> {
        let (Head { length, .. }, rest) = self.send("GET", "/metrics", &[], None)?;
        let text = read_body(length, rest)?;
        let text = String::from_utf8_lossy(&text);
        let number = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok();
        Ok(text.lines().find_map(number))
    }

    /// Starts a watch.
    ///
    /// # Errors
    /// If the node does not run or refuses the watch.
    pub fn watch(&self, path: &str) -> Result<Events> {
        let (head, lines) = self.send("GET", path, &[], None)?;
        if head.status == 200 {
            Ok(Events { lines })
        } else {
            Err(Error::other(format!("watch answered {}", head.status)))
        }
    }

    fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<(Head, BufReader<UnixStream>)> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(self.timeout))?;
        stream.set_write_timeout(Some(self.timeout))?;
        let body = body.map(Value::to_string).unwrap_or_default();
        let length = body.len();
        let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let is_type = |(name, _): &&(&str, &str)| name.eq_ignore_ascii_case("content-type");
        let kind = headers.iter().find(is_type).map_or(kind, |(_, kind)| kind);
        let own: String = headers
            .iter()
            .filter(|header| !is_type(header))
            .map(|(name, value)| format!("{name}: {value}\r\n"))
            .collect();
        // With HTTP/1.0, the body is not chunked, and the connection ends after it. The request is written in one
        // piece, so the node receives all of it or nothing.
        let request = format!(
            "{method} {path} HTTP/1.0\r\ncontent-type: {kind}\r\ncontent-length: {length}\r\n{own}\r\n{body}"
        );
        stream.write_all(request.as_bytes())?;
        head(stream)
    }
}

impl Events {
    /// The next event; `None` if the watch has ended. An incomplete event is ignored.
    pub fn next_event(&mut self) -> Option<Value> {
        let mut line = String::new();
        match self.lines.read_line(&mut line) {
            Ok(1..) if line.ends_with('\n') => serde_json::from_str(&line).ok(),
            _ => None,
        }
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        let _ = self.lines.get_ref().shutdown(Shutdown::Both);
    }
}

/// Reads the body, and checks that it is complete.
fn read_body(length: Option<usize>, mut rest: BufReader<UnixStream>) -> Result<Vec<u8>> {
    let mut text = Vec::new();
    rest.read_to_end(&mut text)?;
    if length.is_some_and(|length| length != text.len()) {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(text)
}

fn head(stream: UnixStream) -> Result<(Head, BufReader<UnixStream>)> {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line)?;
    let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
    let mut head = Head { status: status.ok_or(ErrorKind::UnexpectedEof)?, length: None, retry_after: None };
    loop {
        line.clear();
        if reader.read_line(&mut line)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        match line.trim_end().split_once(": ") {
            Some(("content-length", value)) => head.length = value.parse().ok(),
            Some(("retry-after", value)) => head.retry_after = value.parse().ok(),
            Some(_) => {}
            None => return Ok((head, reader)),
        }
    }
}
