//! The trace form of the web page, which asks whether a client can reach a server. It accepts service names and labels as the command
//! `trace` does, and answers in the wording of the terminal.

use appliance_analysis::tracer::Question;
use appliance_protocol::queries::trace::received::TraceStatus;
use appliance_protocol::request::PageQuery;
use http::StatusCode;
use serde_json::{Value, json};

use super::limits::refusal;
use super::rules;
use crate::client::Client;
use crate::commands::trace;
use crate::error::ClientError;
use crate::exit::CommandError;
use crate::facts::trace::not_enforced;
use crate::object::text;
use crate::response::decode;
use crate::services::Services;
use crate::views::trace::{Asked, closest, rule_rows};

pub(super) const PATH: &str = "/apis/appliance/v1/traces?lagging=true";

/// Sends a Trace, and adds the rendered text as a field `shown` to its status and to each of its halves. A half is the evaluation at one
/// endpoint on the packet's way.
pub(super) async fn ask(client: &Client, mut request: Value) -> Result<Value, ClientError> {
    let from = text(&request, "/spec/from");
    let to = trace::with_port_number(&text(&request, "/spec/to"), &Services::of_this_machine());
    let to = to.map_err(|error| invalid(&error))?;
    if let Some(server) = request.pointer_mut("/spec/to") {
        *server = to.as_str().into();
    }

    // The message of the node begins with a field of the request, which the user has not typed.
    let mut response =
        client.query(&PageQuery { path: PATH, body: request }).await.map_err(|error| match error {
            ClientError::Api(api) if !api.field.is_empty() => invalid(&api.why().into()),
            other => other,
        })?;
    let Ok(TraceStatus { answer, lagging, .. }) = decode(&response["status"]) else {
        return Ok(response);
    };

    let service = Question::new(&from, &to).ok().map(|asked| (asked.message.protocol, asked.message.port));
    let asked = Asked { from: &from, to: &to, service, each_rule: true };

    let status = &mut response["status"];
    for (position, half) in answer.halves.iter().enumerate() {
        let closest =
            closest(&answer, half, &asked).into_iter().map(|(rule, why)| json!({"rule": rule, "why": why}));
        status["halves"][position]["shown"] =
            json!({"rows": rule_rows(half), "closest": Vec::from_iter(closest)});
    }
    status["shown"] = json!(not_enforced(&lagging));
    status["lagging"].take();
    rules::add_writers(status);
    Ok(response)
}

/// The clients and servers that the labels in `from` and `to` stand for.
pub(super) async fn pairs(client: &Client, request: &Value) -> Result<Value, ClientError> {
    let pairs = trace::pairs(client, &text(request, "/from"), &text(request, "/to")).await;

    Ok(json!({"pairs": pairs.map_err(|error| invalid(&error))?}))
}

fn invalid(error: &CommandError) -> ClientError {
    refusal(StatusCode::BAD_REQUEST, &error.message.to_string())
}
