//! `endpoint ID profile append|remove|set|show`, with the messages, the order of checks and the exit codes of the
//! Python calicoctl.
//!
//! Appending a present profile and removing an absent one change nothing and are no errors, because scripts may
//! depend on it. Unlike the Python calicoctl, this can remove a reference to a deleted profile.

use serde_json::{Value, json};

use super::list::{self, Endpoint, Filter};
use super::parse::Change;
use crate::client::Client;
use crate::client::api_path::object_path;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::table::Table;
use crate::output::{boxed_table, wrapped_text};
use crate::write::change;
use crate::write::gate::{Consent, Untried};
use crate::write::writer::Writer;
use appliance_resources::{Kind, ResourceKey};

const SEVERAL_MATCHES: &str = "More than 1 endpoint matches the provided criteria.  Please provide additional parameters to \
                       refine the search.";
const INVALID_NAME: &str = "Profile names must be < 40 character long and can only contain numbers, letters, dots, dashes \
                        and underscores.";

/// The text for standard output, and the exit status.
type Answer = (String, ExitStatus);

pub(super) async fn run(
    filter: &Filter,
    change: Change,
    profiles: &[String],
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let (text, status) = answer(filter, change, profiles, env).await?;
    env.console.out(&text);
    Ok(status)
}

async fn answer(
    filter: &Filter,
    change: Change,
    profiles: &[String],
    env: &mut Environment,
) -> Result<Answer, CommandError> {
    if profiles.iter().any(|name| !is_profile_name(name)) {
        return Ok((wrapped_text::render(INVALID_NAME), ExitStatus::Failure));
    }
    let client = env.client()?;
    let unknown = match check_names(&client, change, profiles).await? {
        Ok(unknown) => unknown,
        Err(answer) => return Ok(answer),
    };
    if profiles.is_empty() && change != Change::Set {
        return Ok((wrapped_text::render("No profile specified."), ExitStatus::Success));
    }
    let mut endpoints = list::list(&client, filter).await?;
    if endpoints.len() != 1 {
        return Ok(no_single_match(filter, change, endpoints.is_empty()));
    }
    let endpoint = endpoints.remove(0);

    // A profile that does not exist can be removed only if the endpoint still names it.
    if let Some(name) = unknown.iter().find(|name| !endpoint.profiles.contains(name)) {
        return Ok((format!("Profile with name {name} was not found.\n"), ExitStatus::Failure));
    }
    match changed_profiles(change, &endpoint.profiles, profiles) {
        Err(refusal) => Ok((wrapped_text::render(&refusal), ExitStatus::Success)),
        Ok(_) => {
            write(env, &client, &endpoint, change, profiles).await?;
            Ok((wrapped_text::render(&success_message(change, profiles)), ExitStatus::Success))
        }
    }
}

/// Checks that each profile exists and is named once; the inner error is the answer for the user. For `remove`, a missing profile is no
/// error yet, and is returned.
async fn check_names(
    client: &Client,
    change: Change,
    profiles: &[String],
) -> Result<Result<Vec<String>, Answer>, CommandError> {
    let mut unknown = Vec::new();
    for (index, name) in profiles.iter().enumerate() {
        if !exists(client, name).await? {
            if change != Change::Remove {
                return Ok(Err((format!("Profile with name {name} was not found.\n"), ExitStatus::Failure)));
            }
            unknown.push(name.clone());
        }
        if profiles[..index].contains(name) {
            return Ok(Err((
                format!("Profile with name {name} was specified more than once.\n"),
                ExitStatus::Failure,
            )));
        }
    }
    Ok(Ok(unknown))
}

async fn exists(client: &Client, name: &str) -> Result<bool, CommandError> {
    let target = ResourceKey { kind: Kind::Profile, namespace: None, name: name.to_string() };
    match client.get(&object_path(&target)).await {
        Ok(_) => Ok(true),
        Err(error) if error.is_not_found(&target) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn is_profile_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

/// The message if no endpoint matches, or several. It is different for each verb.
fn no_single_match(filter: &Filter, change: Change, is_unknown: bool) -> Answer {
    let id = filter.endpoint.as_deref().unwrap_or_default();
    let not_found = wrapped_text::render("Endpoint could not be found.");
    let text = match (is_unknown, change) {
        (true, Change::Append) => {
            let unknown = wrapped_text::render(&format!("Endpoint {id} is unknown to Calico."));
            format!("Failed to append profiles to endpoint.\n\n{unknown}")
        }
        (true, Change::Remove) => format!("Failed to remove profiles from endpoint.\n\n{not_found}"),
        (true, Change::Set) => format!("Failed to set profiles for endpoint.\n\n{not_found}"),
        (false, Change::Remove) => SEVERAL_MATCHES.replace("  ", " ") + "\n",
        (false, _) => wrapped_text::render(SEVERAL_MATCHES),
    };
    (text, ExitStatus::Failure)
}

/// The profiles after the change, or the reason why there is nothing to change.
fn changed_profiles(change: Change, present: &[String], named: &[String]) -> Result<Vec<String>, String> {
    match change {
        Change::Append => match present.iter().find(|name| named.contains(name)) {
            Some(name) => Err(format!("Profile {name} is already in endpoint profile list")),
            None => Ok(present.iter().chain(named).cloned().collect()),
        },
        Change::Remove => match named.iter().find(|name| !present.contains(name)) {
            Some(name) => Err(format!("Profile {name} is not in endpoint profile list.")),
            None => Ok(present.iter().filter(|name| !named.contains(name)).cloned().collect()),
        },
        Change::Set => Ok(named.to_vec()),
    }
}

/// The message after a change. As on the published page, removed profiles are separated by a comma without a blank.
fn success_message(change: Change, profiles: &[String]) -> String {
    match change {
        Change::Append => format!("Profile(s) {} appended.", profiles.join(", ")),
        Change::Remove => format!("Profile(s) {} removed.", profiles.join(",")),
        Change::Set if profiles.is_empty() => "Removed all profiles from endpoint.".to_string(),
        Change::Set => format!("Profile(s) {} set.", profiles.join(", ")),
    }
}

/// Changes the profiles of the stored endpoint.
async fn write(
    env: &mut Environment,
    client: &Client,
    endpoint: &Endpoint,
    change: Change,
    profiles: &[String],
) -> Result<(), CommandError> {
    let update = |stored: &Value| {
        let present = stored.pointer("/spec/profiles").cloned().unwrap_or_else(|| json!([]));
        let present: Vec<String> = serde_json::from_value(present).map_err(|error| error.to_string())?;
        let mut object = stored.clone();
        let spec = object.get_mut("spec").and_then(Value::as_object_mut).ok_or("the endpoint has no spec")?;
        spec.insert("profiles".to_string(), json!(changed_profiles(change, &present, profiles)?));
        Ok(object)
    };

    // If the object cannot be read, the write reports that in calicoctl's words.
    let stored = client.get(&object_path(&endpoint.target)).await.ok();
    let planned = stored.and_then(|stored| update(&stored).ok());
    let planned =
        Vec::from_iter(planned.map(|object| change::Change::new("replace", endpoint.target.clone(), object)));
    let checked = Untried::of_objects(env, client, &planned).await?.pass(env, Consent::IfDangerous)?;

    let result = Writer::new(client, &checked).change("update", &endpoint.target, &update).await;
    result.map(drop).map_err(|error| error.into_command_error(""))
}

/// `endpoint ID profile show`.
pub(super) async fn show(filter: &Filter, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let endpoints = list::list(&client, filter).await?;
    env.console.note_json(|| serde_json::json!({"endpoints": endpoints}));
    let (text, status) = match endpoints.as_slice() {
        [endpoint] => (profile_table(&endpoint.profiles), ExitStatus::Success),
        _ => {
            let id = filter.endpoint.as_deref().unwrap_or_default();
            let unknown = format!("Endpoint {id} is unknown to Calico.");
            let reason = wrapped_text::render(if endpoints.is_empty() { &unknown } else { SEVERAL_MATCHES });
            (format!("Failed to list profiles in endpoint.\n\n{reason}"), ExitStatus::Failure)
        }
    };
    env.console.out(&text);
    Ok(status)
}

/// The table of profiles, sorted by name.
fn profile_table(names: &[String]) -> String {
    if names.is_empty() {
        return "Endpoint has no profiles associated with it.\n".to_string();
    }
    let mut names = names.to_vec();
    names.sort();
    boxed_table::render(&Table::new(&["Name"], names.into_iter().map(|name| vec![name]).collect())) + "\n"
}
