//! Opens watches that receive no events, to measure their memory.

use std::net::SocketAddr;

use http::Request;
use http_body_util::Full;
use hyper::body::Incoming;

use crate::api::Api;
use crate::h2::{Connection, credentials};
use crate::node::Node;

/// Opens `each` watches of tiers on every connection to the local node.
///
/// # Panics
/// If the node refuses a watch.
pub async fn open(node: &Node, connections: usize, each: usize) -> Vec<Incoming> {
    let (address, credentials) = (SocketAddr::from(([127, 0, 0, 1], 6443)), credentials(node));
    let path = "/apis/projectcalico.org/v3/tiers";
    let list = Api::new(node.socket()).ask("GET", path, None).expect("a list").body;
    let now = list["metadata"]["resourceVersion"].as_str().expect("a version").to_owned();
    let mut watches = Vec::new();
    for _ in 0..connections {
        let connection = Connection::open(address, "localhost", &credentials).await;
        for _ in 0..each {
            let request = Request::get(format!("https://localhost{path}?watch=1&resourceVersion={now}"))
                .body(Full::default());
            let response = connection.stream(request.expect("a request")).await.expect("a watch");
            assert_eq!(response.status(), 200);
            watches.push(response.into_body());
        }
    }
    watches
}
