//! The list of changes for the web page. It has the wording of `history` on a terminal, and omits the changes that the nodes make by
//! themselves.

use std::collections::BTreeMap;

use appliance_resources::{Kind, Revision, RevisionSpec};
use serde_json::{Value, json};

use crate::client::Client;
use crate::client::api_path::{collection_path, with_query};
use crate::error::ClientError;
use crate::object;
use crate::response::decode;
use crate::views::history::{actions, is_bookkeeping, reason, who};

/// The revisions in one request to the node.
const PAGE_REVISIONS: &str = "25";

/// Upper limit for the requests to the node for one response. If they find too few changes by people, the web page offers to load older
/// ones.
const PAGES_MAX: usize = 40;

/// The commands of each change in the list. The others are only counted.
const LISTED_COMMANDS: usize = 1;

/// At least `limit` changes if there are so many, and the token for the older ones. The query can also have `search` and `continue`.
pub(super) async fn list(client: &Client, query: &str) -> Result<Value, ClientError> {
    let parameters = BTreeMap::from_iter(form_urlencoded::parse(query.as_bytes()));
    let parameter = |name: &str| parameters.get(name).map(|value| &**value);
    let limit = parameter("limit").and_then(|limit| limit.parse().ok()).unwrap_or(1);

    let mut entries = Vec::new();
    let mut token = parameter("continue").unwrap_or_default().to_owned();
    for _ in 0..PAGES_MAX {
        let page = read_page(client, &token, parameter("search")).await?;
        for item in object::items(&page) {
            let Revision { metadata, spec } = decode(item)?;
            if !spec.is_only_trial() && !is_bookkeeping(&spec) {
                entries.push(entry(&metadata.name, &spec, LISTED_COMMANDS));
            }
        }

        token = object::text(&page, "/metadata/continue");
        if token.is_empty() || entries.len() >= limit {
            break;
        }
    }
    Ok(json!({"entries": entries, "older": token}))
}

/// Reads one page of revisions from the node's own copy, which needs no quorum.
async fn read_page(client: &Client, token: &str, search: Option<&str>) -> Result<Value, ClientError> {
    let query = [
        ("limit", Some(PAGE_REVISIONS)),
        ("continue", Some(token)),
        ("resourceVersion", token.is_empty().then_some("0")),
        ("search", search),
        ("bans", Some("none")),
        ("commands", Some("true")),
        ("allCommands", Some("true")),
        ("audit", Some("true")),
    ];
    client.get_without_retry(&with_query(&collection_path(Kind::Revision, None), &query)).await
}

/// One change, with a line for each of its first `limit` commands.
pub(super) fn entry(name: &str, spec: &RevisionSpec, limit: usize) -> Value {
    let mut lines = actions(spec, usize::MAX);
    let count = lines.len();
    lines.truncate(limit);

    json!({
        "name": name,
        "time": spec.time,
        "author": if spec.person.is_empty() { who(spec) } else { &spec.author },
        "person": spec.person,
        "reason": if spec.is_join { String::new() } else { reason(&spec.reason) },
        "lines": lines,
        "lineCount": count,
    })
}

#[test]
fn entry_counts_the_commands_that_it_leaves_out() {
    let commands = Vec::from_iter((1..=152).map(|port| format!("allow {port}/tcp")));
    let entry = entry("7", &RevisionSpec { commands, ..RevisionSpec::default() }, LISTED_COMMANDS);

    assert_eq!(entry["lines"].as_array().map(Vec::len), Some(1));
    assert_eq!(entry["lineCount"], 152);
}
