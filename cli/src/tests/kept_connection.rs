//! The node closes the connection that the client keeps between two requests.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;

use serde_json::json;

use crate::client::{Client, ClientOptions};
use crate::config::Connection;
use crate::console::Console;

/// Accepts a connection, answers one request whose body is `{}`, and returns the open connection.
fn answer_once(listener: &UnixListener) -> UnixStream {
    let (mut stream, _) = listener.accept().expect("a connection");

    let mut request = Vec::new();
    let mut reader = BufReader::new(&stream);
    while !request.ends_with(b"\r\n\r\n{}") {
        assert_ne!(reader.read_until(b'}', &mut request).expect("a request"), 0, "the request is incomplete");
    }

    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").expect("a response");
    stream
}

#[tokio::test]
async fn write_after_a_long_prompt_uses_a_new_connection() {
    let folder = tempfile::tempdir().expect("a folder");
    let socket = folder.path().join("appliance.sock");
    let listener = UnixListener::bind(&socket).expect("a socket");
    let client =
        Client::new(&Connection::Socket(socket), ClientOptions::default(), &Console::silent()).unwrap();

    let first = thread::spawn(move || (answer_once(&listener), listener));
    client.create("/preview", &json!({})).await.expect("the first response");

    // As during a prompt, the runtime does not run while the node closes the connection.
    let (connection, listener) = first.join().expect("the first connection");
    drop(connection);

    let _second = thread::spawn(move || answer_once(&listener));
    assert_eq!(client.create("/change", &json!({})).await.expect("the second response"), json!({}));
}
