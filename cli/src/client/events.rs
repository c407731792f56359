//! Reads the event stream of a Kubernetes watch, which has one JSON document per line. `get -w` and `--wait` use it.

use std::time::Duration;

use appliance_client::Sender;
use bytes::BytesMut;
use hyper::body::Incoming;
use serde_json::Value;

use super::response::next_data;
use crate::error::ClientError;

/// Upper limit for one event. A store can have objects of 16 MiB, although no write may add one.
const LINE_BYTES_MAX: usize = 20 * 1024 * 1024;

/// A watch that receives nothing for this long is closed. A working node sends a bookmark every minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);

/// An open watch.
pub(crate) struct EventStream {
    body: Incoming,
    buffer: BytesMut,
    /// Dropping the sender would close the connection.
    _sender: Sender,
}

impl EventStream {
    pub(super) fn new(body: Incoming, sender: Sender) -> EventStream {
        EventStream { body, buffer: BytesMut::new(), _sender: sender }
    }

    /// Returns the next event, or `None` if the node closed the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<Value>, ClientError> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.buffer[searched..].iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(std::mem::take(&mut searched) + end + 1);
                if line.trim_ascii().is_empty() {
                    continue;
                }
                let event = serde_json::from_slice(&line);
                return event.map(Some).map_err(|error| ClientError::InvalidResponse(error.to_string()));
            }
            searched = self.buffer.len();
            if searched > LINE_BYTES_MAX {
                return Err(ClientError::InvalidResponse("an event of the watch is too long".to_string()));
            }
            match next_data(&mut self.body, IDLE_TIMEOUT).await? {
                Some(data) => self.buffer.extend_from_slice(&data),
                None => return Ok(None),
            }
        }
    }
}
