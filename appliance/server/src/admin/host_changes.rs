//! The changes in the history that were made with the credentials of some hosts.

use std::collections::BTreeSet;

use appliance_cluster::records::MemberId;
use appliance_cluster::records::author::Provenance;
use appliance_registry::error::ApiError;
use appliance_resources::Message;
use tokio::task::coop::consume_budget;

use crate::api::Api;
use crate::verbs::revisions::outline_spec;

/// One line for each of the newest `limit` changes, and one that counts the others. It has no reasons, which a thief may have written.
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
        // Each node joins, and reports about itself.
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

/// A heading with indented lines. Empty without lines.
pub(super) fn section(heading: &str, lines: impl IntoIterator<Item = impl Into<Message>>) -> Message {
    let lines = Message::join(lines, "\n  ");
    if lines.is_empty() { lines } else { Message::from(format!("\n{heading}:\n  ")).then(lines) }
}
