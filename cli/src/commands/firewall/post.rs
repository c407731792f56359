//! Posts a Command, such as `allow 443/tcp`, to the node. If the node is too old for the Command or for one of its fields, this file falls
//! back to `released`. The callers therefore need not know the version of the node.

use appliance_resources::command::{CommandSpec, CommandStatus, PATH};

use super::released;
use crate::client::Client;
use crate::client::route::Permit;
use crate::error::{ClientError, plain_refusal};
use crate::write::change::{SHORT_LIST_MAX, has_long_list};

pub(super) async fn post(
    client: &Client,
    spec: &CommandSpec,
    permit: &dyn Permit,
) -> Result<CommandStatus, ClientError> {
    let _activity = client.progress().begin(activity(spec, permit.is_dry_run()));
    let refusal = if spec.block.is_some() { "Cannot block" } else { "Cannot make this change" };

    Box::pin(post_to_any_version(client, spec, permit))
        .await
        .map_err(|error| plain_refusal::of_command(refusal, error))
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

async fn post_to_any_version(
    client: &Client,
    spec: &CommandSpec,
    permit: &dyn Permit,
) -> Result<CommandStatus, ClientError> {
    let is_long = [&spec.allow, &spec.deny].into_iter().flatten().any(has_long_list)
        || spec.block.as_ref().is_some_and(|block| block.addresses.len() > SHORT_LIST_MAX);

    // Before sending a long list, check that the node knows Commands. An older one may close the connection instead of responding with 404.
    if is_long && matches!(client.get(PATH).await, Err(ClientError::Api(error)) if error.code == 404) {
        return released::run(client, spec, permit).await;
    }

    let mut response = client.write(permit, spec).await;
    // A node that does not know the field `profiles` gets the command again without it.
    let mut warning = None;
    if response.as_ref().is_err_and(released::refuses_profiles) {
        warning = released::shared_ports_warning(spec);
        response = client.write(permit, &released::without_profiles(spec)).await;
    }

    match response {
        // A cluster with older members cannot store a very long list in one revision.
        Err(ClientError::Api(error)) if error.code == 404 || (error.code == 413 && is_long) => {
            released::run(client, spec, permit).await
        }
        Err(error) if released::lacks_list_command(&error) => {
            Err(ClientError::Local("the node is too old for the command `list`; upgrade it".into()))
        }
        response => {
            let mut status = response?;
            status.warn(warning);
            Ok(status)
        }
    }
}

/// Whether the command comes from `import`, which sends a `protect` with rules.
pub(super) fn is_import(spec: &CommandSpec) -> bool {
    spec.protect.as_ref().is_some_and(|protect| protect.with.is_some())
}
