//! Builds the notes for a member that repeats `join` with another token. The settings of a token, such as labels or a restriction, take
//! effect only when a host is admitted. So the notes name the settings that this member lacks.

use appliance_cluster::records::TokenRecord;
use appliance_planner::text::command;
use appliance_planner::token_options::{label_flag, option_flags};
use appliance_registry::error::ApiError;
use appliance_resources::Message;

use crate::api::Api;

/// Returns one message for each setting that is not applied, with the command that applies it if there is one.
pub(super) fn describe(api: &Api, token: &TokenRecord) -> Result<Vec<Message>, ApiError> {
    // There is nothing to report if this token has admitted the host, or if the node has just joined and has no record yet.
    let own = api.cluster().own_record()?.filter(|own| own.token.as_ref() != Some(&token.id));
    let Some(own) = own else { return Ok(Vec::new()) };
    let name = own.name.as_str();

    let mut parts = Vec::new();
    if let Some(protect) = token.protection()
        && api.registry.lacks_protection(&own, &protect).unwrap_or(true)
    {
        let words =
            [vec!["protect".to_owned(), name.to_owned()], label_flag(&protect), option_flags(&protect)];
        let place = if own.restricted { ", run on an unrestricted member" } else { "" };
        let text = format!("{name} lacks labels or options of this token. To apply them{place}: ");
        parts.push(Message::from(text).then(command(words.concat())));
    }

    if token.restricted && !own.restricted {
        let text = format!(
            "{name} is not restricted, although this token is. To restrict it, run on another member: "
        );
        parts.push(Message::from(text).then(command(["member", "restrict", name])));
    } else if own.restricted && !token.restricted {
        parts.push(format!("{name} stays restricted, although this token is not").into());
    }

    if token.ephemeral_seconds != own.ephemeral_seconds && token.ephemeral_seconds.is_some() {
        parts.push(
            format!("--ephemeral of this token does not apply to {name}, unless it leaves and joins again")
                .into(),
        );
    }
    if let Some(wanted) = token.node_name.as_ref().filter(|wanted| *wanted != name) {
        parts
            .push(format!("this token is for the name {wanted}, and this host keeps the name {name}").into());
    }
    Ok(parts)
}
