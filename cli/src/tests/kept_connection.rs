//! The connection that the client keeps between two requests is lost during a prompt or in the editor.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;
use std::time::Duration;

use appliance_protocol::admin_plan::AdminChange;
use appliance_protocol::credentials::TokenRequest;
use appliance_protocol::request::Request;
use serde_json::json;
use tempfile::TempDir;

use crate::client::{Client, ClientOptions};
use crate::config::Connection;
use crate::console::Console;

/// Accepts a connection, answers one request, and returns the open connection.
fn answer_once(listener: &UnixListener) -> UnixStream {
    let (mut stream, _) = listener.accept().expect("a connection");

    let mut reader = BufReader::new(&stream);
    let head = (&mut reader).lines().map(|line| line.expect("a header")).take_while(|line| !line.is_empty());
    let length = head.filter_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).last();
    reader.read_exact(&mut vec![0; length.expect("the length of the body")]).expect("the body");

    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").expect("a response");
    stream
}

/// A client that has sent one request, and the node's end of the connection that it keeps.
async fn connected() -> (Client, UnixStream, UnixListener, TempDir) {
    let folder = tempfile::tempdir().expect("a folder");
    let socket = folder.path().join("appliance.sock");
    let listener = UnixListener::bind(&socket).expect("a socket");
    let client =
        Client::new(&Connection::Socket(socket), ClientOptions::default(), &Console::silent()).unwrap();

    let first = thread::spawn(move || (answer_once(&listener), listener));
    client.query(&AdminChange::Resume.with_json_response()).await.expect("the first response");

    let (connection, listener) = first.join().expect("the first connection");
    (client, connection, listener, folder)
}

async fn assert_write_uses_a_new_connection(client: &Client, listener: UnixListener) {
    let _second = thread::spawn(move || answer_once(&listener));
    assert_eq!(
        client.administer(&TokenRequest::default().with_json_response()).await.expect("the second response"),
        json!({})
    );
}

#[tokio::test]
async fn write_avoids_a_connection_that_the_node_has_closed() {
    let (client, connection, listener, _folder) = connected().await;

    // As during a prompt, the runtime does not run while the node closes the connection.
    drop(connection);

    assert_write_uses_a_new_connection(&client, listener).await;
}

#[tokio::test]
async fn write_avoids_a_connection_that_nat_may_have_forgotten() {
    // The connection stays open, but nothing answers on it.
    let (client, _connection, listener, _folder) = connected().await;

    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(120)).await;
    tokio::time::resume();

    assert_write_uses_a_new_connection(&client, listener).await;
}
