//! Posts a Command, such as `allow 443/tcp`, to the node.

use appliance_resources::command::{CommandSpec, CommandStatus};

use crate::client::Client;
use crate::client::route::Permit;
use crate::error::{ClientError, plain_refusal};

pub(super) async fn post(
    client: &Client,
    spec: &CommandSpec,
    permit: &dyn Permit,
) -> Result<CommandStatus, ClientError> {
    let _activity = client.progress().begin(activity(spec, permit.is_dry_run()));
    let refusal = if spec.block.is_some() { "Cannot block" } else { "Cannot make this change" };

    Box::pin(client.write(permit, spec)).await.map_err(|error| plain_refusal::of_command(refusal, error))
}

/// The text of the progress indicator while the command waits for the node.
fn activity(spec: &CommandSpec, is_dry_run: bool) -> String {
    let rule = spec.allow.as_ref().or(spec.deny.as_ref());
    let downloads = spec.refresh.is_some()
        || rule.is_some_and(|rule| rule.download.is_some())
        || spec.list.as_ref().is_some_and(|list| list.download.is_some())
        || spec.block.as_ref().is_some_and(|block| block.download.is_some());
    let verb = if is_dry_run { "checking" } else { "storing" };

    match &spec.sync {
        _ if downloads => "the cluster downloads the list".to_owned(),
        Some(file) => format!("{verb} the {} lines of the file", file.lines.len()),
        None if is_import(spec) => format!("{verb} the imported rules"),
        None => format!("{verb} the change"),
    }
}

/// Whether the command comes from `import`, which sends a `protect` with rules.
pub(super) fn is_import(spec: &CommandSpec) -> bool {
    spec.protect.as_ref().is_some_and(|protect| protect.with.is_some())
}
