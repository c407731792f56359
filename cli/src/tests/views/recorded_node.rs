//! Replays the responses that a real node gave in one situation, and runs command lines against them.

use std::convert::Infallible;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use clap::Parser;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;
use time::OffsetDateTime;
use tokio::net::UnixListener;
use tokio::runtime::{Builder, Runtime};

use crate::args::Calicoctl;
use crate::console::Screens;
use crate::environment::Environment;
use crate::tests::{CommandResult, OFFLINE};
use crate::views::screen::Screen;

const SOCKET: &str = "appliance.sock";

pub(super) struct RecordedNode {
    recording: Arc<Recording>,
    folder: TempDir,
    _server: Runtime,
}

#[derive(Deserialize)]
struct Recording {
    #[serde(with = "time::serde::rfc3339")]
    now: OffsetDateTime,
    commands: Vec<String>,
    exchanges: Vec<Exchange>,
    /// The requests that had no response. A view leaves out the part whose query has failed, so it would not report them.
    #[serde(skip)]
    missing: Mutex<Vec<String>>,
}

#[derive(Deserialize)]
struct Exchange {
    /// The method and the path.
    request: String,
    body: Value,
    status: u16,
    headers: Vec<(String, String)>,
    response: Value,
}

impl RecordedNode {
    pub(super) fn start(situation: &str) -> RecordedNode {
        let text = fs::read_to_string(file(situation, "json")).unwrap();
        let mut recording: Recording = serde_json::from_str(&text).unwrap();
        recording.exchanges.iter_mut().for_each(|exchange| omit_defaults(&mut exchange.body));
        let recording = Arc::new(recording);

        let folder = tempfile::tempdir().unwrap();
        let server = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = server.block_on(async { UnixListener::bind(folder.path().join(SOCKET)) }).unwrap();
        server.spawn(Arc::clone(&recording).serve(listener));

        RecordedNode { recording, folder, _server: server }
    }

    /// The command lines whose requests are recorded.
    pub(super) fn commands(&self) -> &[String] {
        &self.recording.commands
    }

    /// Runs the words after `appliance` on a terminal, or in a pipe if there is no screen.
    pub(super) fn run(&self, line: &str, screen: Option<Screen>) -> CommandResult {
        let typed = shlex::split(line).unwrap();
        let understood = crate::understand(typed.iter().map(Into::into).collect()).unwrap();
        let mut args = Calicoctl::try_parse_from([vec!["ctl".into()], understood].concat()).unwrap().args;
        args.connection.socket = Some(self.folder.path().join(SOCKET));

        let mut env = Environment::captured(&args, "", OFFLINE, self.recording.now);
        env.words = [vec!["appliance".to_owned()], typed].concat();
        env.console.terminal = screen.is_some();
        let screen = screen.unwrap_or(Screen::PLAIN);
        env.console.screens = Screens { out: screen, err: screen };

        let status = crate::execute(args, &mut env);
        let (out, err) = env.console.take();

        let missing = self.recording.missing.lock().unwrap().join("\n");
        assert!(missing.is_empty(), "`{line}` has new requests; run cli/testdata/views/record:\n{missing}");
        CommandResult { status, out, err }
    }
}

/// Removes the parts of a query that a node would assume anyway.
fn omit_defaults(body: &mut Value) {
    let Some(Value::Object(mut spec)) = body.get("spec").cloned() else { return };

    spec.retain(|_, value| ![json!(null), json!(false), json!([]), json!("")].contains(value));
    *body = json!({"spec": spec});
}

impl Recording {
    async fn serve(self: Arc<Self>, listener: UnixListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let recording = Arc::clone(&self);
            let service = service_fn(move |request| Arc::clone(&recording).respond(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        let line = format!("{} {}", request.method(), request.uri());
        let bytes = request.into_body().collect().await.unwrap().to_bytes();
        let mut body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        omit_defaults(&mut body);

        let Some(exchange) = self.exchanges.iter().find(|known| known.request == line && known.body == body)
        else {
            self.missing.lock().unwrap().push(format!("{line} {body}"));
            return Ok(Response::builder().status(StatusCode::BAD_REQUEST).body(Full::default()).unwrap());
        };

        let mut response = Response::builder().status(exchange.status);
        for (name, value) in &exchange.headers {
            response = response.header(name, value);
        }
        Ok(response.body(Full::from(exchange.response.to_string())).unwrap())
    }
}

/// A file of a situation.
pub(super) fn file(situation: &str, extension: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("testdata/views/{situation}.{extension}"))
}
