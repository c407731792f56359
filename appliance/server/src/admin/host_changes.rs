//! Lists the changes in the history that were made with the credentials of given hosts. The responses to `member restrict` and `member
//! remove --stolen` include this list, so that the administrator can review the changes.

use std::collections::BTreeSet;

use appliance_cluster::records::MemberId;
use appliance_cluster::records::author::Provenance;
use appliance_registry::error::ApiError;
use appliance_resources::Message;
use tokio::task::coop::consume_budget;

use crate::api::Api;
use crate::verbs::revisions::outline_spec;

/// Returns one line for each of the newest `limit` changes that came from `origins`, and a last line that counts the older ones. The lines
/// omit the reason that the author gave, because a thief may have written it.
pub(super) async fn list(
    api: &Api,
    origins: &BTreeSet<MemberId>,
    limit: usize,
) -> Result<Vec<Message>, ApiError> {
    let history = api.registry.history();
    let (mut lines, mut more) = (Vec::new(), 0);
    for revision in history.revisions()?.into_iter().rev() {
        consume_budget().await;
        let Some(outline) = history.outline(revision)? else { continue };
        let (_, Provenance { origin, .. }) = Provenance::from_source(&outline.author.source);
        // Skip the changes from other hosts, and the routine writes of the node itself: its join and its reports.
        if origin.is_none_or(|origin| !origins.contains(&origin))
            || outline.author.name.starts_with("system:node:")
        {
            continue;
        }
        match outline_spec(history, revision, &outline, true)? {
            Some(spec) if lines.len() < limit => {
                lines.push(format!("{revision}  {}  {}  {}", spec.time, spec.author, spec.summary()).into())
            }
            Some(_) => more += 1,
            None => {}
        }
    }
    lines.extend(
        (more > 0)
            .then(|| Message::from(format!("{more} older ones: ")).ctl("history --limit 10000 -o wide")),
    );
    Ok(lines)
}

/// Formats a heading with indented lines below it. The message is empty if there are no lines.
pub(super) fn section(heading: &str, lines: impl IntoIterator<Item = impl Into<Message>>) -> Message {
    let lines = Message::join(lines, "\n  ");
    if lines.is_empty() { lines } else { Message::from(format!("\n{heading}:\n  ")).then(lines) }
}
