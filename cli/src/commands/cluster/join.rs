//! `join`: makes the node of this host a member of a cluster.
//!
//! The command shows what the join would change, asks the local node to join, and waits until the host *follows* the cluster, which means
//! that it enforces the cluster's rules. A host keeps its last rules instead while those of the cluster would open more.

use std::net::IpAddr;
use std::time::Duration;

use appliance_analysis::exposure::HostExposure;
use appliance_protocol::admin_plan::AdminChange;
use appliance_protocol::members::{MemberName, Switch, Switched};
use appliance_protocol::path;
use appliance_protocol::queries::exposure::ExposureRequest;
use appliance_protocol::queries::impact::ImpactRequest;
use appliance_protocol::status::ClusterStatus;
use appliance_resources::command::WarningReason;
use appliance_resources::host::state::HostState;
use appliance_resources::host::state::Protection;
use appliance_resources::{EnforcementState, Kind, LostChanges, Message, ResourceKey};
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::args::Join;
use super::{cluster_error, local_client, post, wait_for_status};
use crate::client::Client;
use crate::client::api_path::object_path;
use crate::client::route::DryRunOnly;
use crate::cluster_status;
use crate::config::{DEFAULT_PORT, DEFAULT_SOCKET};
use crate::enforcement::node_reports::NodeReport;
use crate::environment::Environment;
use crate::environment::offline::StoppedChange;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::words::many;
use crate::response::decode;
use crate::services::nfs;
use crate::write::gate::{Consent, Untried};

/// Time limit for the restart of the node and its first copy of the data.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// How long a host may keep its last rules before the join reports that as an error. The host compares each change of the cluster with
/// these rules, so it may still follow by itself.
const COMPARISON_TIME: Duration = Duration::from_secs(5);

/// Time limit for the list of this host's ports, which must not hold up the join.
const EXPOSURE_TIMEOUT: Duration = Duration::from_secs(15);

/// Time limit for the warnings about what the labels of the new member open or close.
const WARNINGS_TIMEOUT: Duration = Duration::from_secs(45);

/// The beginning of each join token.
const TOKEN_PREFIX: &str = "at1.";

/// Tells a token from a host name that begins with the same prefix. A token is longer, because it has a hash of 64 digits.
const TOKEN_BYTES_MIN: usize = 64;

pub(crate) async fn run(args: Join, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (address, given_token) = address_and_token(&args)?;
    let client = local_client(env, "join")?;

    // Find out whether the node runs. If it does, `earlier_id` is its member id before the join.
    let mut earlier_id = None;
    let is_stopped = args.data_dir.is_some()
        || match client.get_without_retry(path::STATUS).await {
            Ok(status) => {
                earlier_id = cluster_status::read(&status).ok().map(|status| status.node);
                false
            }
            // With another socket, the default data directory is probably not the right one either.
            Err(ClientError::SocketMissing(socket)) if socket.as_os_str() == DEFAULT_SOCKET => true,
            Err(ClientError::Api(api)) if api.code == 503 => {
                let remedy = "To give that up, run `appliance reset`, and repeat this command";
                return Err(api.message.then(". ").then(remedy).into());
            }
            Err(error) => return Err(cluster_error(error)),
        };

    let offers_handover = env.interactive && !args.yes && !args.discard && !args.keep_rules;

    // Build the request. A token that is missing, or is `-`, is read from the operator.
    let text = match given_token.filter(|token| token != "-") {
        Some(token) => token,
        None => {
            let text = env.read_secret("Token (from `appliance token create` on a member): ")?;
            env.read_answers_from_terminal();
            text
        }
    };

    let address = with_port(&address);
    let token = token_in(&text)?;
    let Join { node_name, proxy, discard, keep_rules, data_dir, yes, .. } = args;
    let mut request = Switch { address, token, node_name, proxy, discard, keep_rules, dry_run: false };
    if is_stopped {
        return join_while_stopped(env, data_dir, request, yes).await;
    }

    // A person who has not chosen a flag is offered the *handover*: to bring the rules of this host into the cluster.
    let mut consent = Consent::if_dangerous(yes);
    if offers_handover && let Some(summary) = handover_summary(&client, &request).await? {
        request.keep_rules = true;
        env.console.err(summary.then("\n"));
        consent = Consent::Always("The host joins with these rules.".into());
    }
    let untried = Untried::of_cluster(env, &client, AdminChange::Join(request.clone())).await;
    if matches!(consent, Consent::Always(_)) {
        (env.discard_typed)();
    }
    let checked = untried.pass(env, consent)?;

    // Join. The ports of the host are listed first, for the warning about NFS.
    env.console.err(format!("Joining the cluster at {}\n", request.address));
    let activity = client.progress().begin("waiting until the cluster accepts this host");
    let before = own_exposure(&client).await;
    let mut switched = post(&client, &checked, &request).await?;
    if (keep_rules || discard) && !switched.summary.is_empty() {
        env.console.err(switched.summary.clone().then("\n"));
    }

    let member = switched.member.clone();
    let is_new_member = earlier_id.as_ref() != Some(&member.id);
    env.console.outcome().record().changed = is_new_member;
    if is_new_member {
        env.console.err(format!("Accepted as {}; waiting for the rules\n", member.name));
    } else {
        say_already_member(env, &request, &switched);
    }
    activity.update("copying the rules of the cluster");
    if request.keep_rules && is_new_member {
        // The new member writes the rules by itself. The repeated request waits for the result.
        wait_until_member(&client, &member).await?;
        switched = post(&client, &checked, &request).await?;
    }
    if let Some(refusal) = &switched.refusal {
        return Err(CommandError::from(format!("{} has joined, but ", member.name))
            .then(refusal)
            .then(".\nUntil the cluster has these rules, the host keeps its last ones. ")
            .then("To give up the missing rules, repeat the join with --discard"));
    }
    let status = wait_until_following(&client, &switched, is_new_member).await?;
    drop(activity);

    // Report the result.
    let (name, cluster, others) = (&member.name, &status.cluster, status.members.len() - 1);
    let news = if is_new_member { format!("{name} has joined. ") } else { String::new() };
    env.console.say(format!("{news}The cluster has {}.\n", many(others + 1, "host", "hosts")));

    env.console.note_json(|| json!({"host": name, "cluster": cluster, "hosts": others + 1}));

    let report = client.get(&object_path(&ResourceKey::global(Kind::NodeReport, name))).await;
    let state = report.ok().and_then(|report| decode::<HostState>(&report["status"]["hostState"]).ok());
    if state.is_some_and(|state| state.protection == Protection::Open && state.is_unprotected()) {
        env.console.say(
            Message::from("It is not protected")
                .then(", so it accepts all traffic. To protect it: ")
                .ctl("protect")
                .then("\n"),
        );
    }
    if is_new_member {
        report_effect(env, &client, name, before.as_ref(), untried.is_complete).await;
    }
    Ok(ExitStatus::Success)
}

async fn join_while_stopped(
    env: &mut Environment,
    data_dir: Option<String>,
    request: Switch,
    yes: bool,
) -> Result<ExitStatus, CommandError> {
    let change = StoppedChange::Join { data_dir: data_dir.clone(), request: request.clone() };
    let checked = Untried::of_stopped_node(env, change).await.pass(env, Consent::if_dangerous(yes))?;

    env.console.err(format!("Joining the cluster at {}\n", request.address));
    let activity = env.console.progress().begin("waiting until the cluster accepts this host");
    let (join, discards) = (env.offline.join, request.discard);
    let joined = tokio::task::spawn_blocking(move || join(&checked, data_dir, &request)).await;
    let name = joined.map_err(|error| error.to_string())??;
    drop(activity);

    env.console.outcome().record().changed = true;
    env.console
        .out(&format!("{name} has joined the cluster. Start its node now: systemctl start appliance\n"));
    if !discards {
        env.console.err(
            "If this host has earlier rules, it keeps them while the cluster's rules would allow something that they deny.\n",
        );
    }
    Ok(ExitStatus::Success)
}

/// Says that the host was a member already, so that the token has no effect. With `--keep-rules` or `--discard`, the command can still have
/// completed an earlier join.
fn say_already_member(env: &mut Environment, request: &Switch, switched: &Switched) {
    let name = &switched.member.name;
    let is_completed = (request.keep_rules || request.discard) && switched.has_consent;

    let effect = if is_completed { "the token has no effect" } else { "nothing has changed" };
    env.console.err(format!("{name} is a member of this cluster already, so {effect}.\n"));
    for part in &switched.unapplied {
        env.console.warn_with_reason(WarningReason::Kept, part);
    }
}

/// Returns the address and the token, which can be given in either order. The address is required, because a token does not contain it.
fn address_and_token(args: &Join) -> Result<(String, Option<String>), Message> {
    let is_token = |word: &str| word.starts_with(TOKEN_PREFIX) && word.len() > TOKEN_BYTES_MIN;

    match &args.token_word {
        Some(word) if is_token(&args.address) => Ok((word.clone(), Some(args.address.clone()))),
        None if is_token(&args.address) => {
            Err(Message::from("the token does not say where its cluster is, ")
                .then("so add the address of the host that has created it: ")
                .ctl("join ADDRESS TOKEN"))
        }
        word => Ok((args.address.clone(), word.clone().or_else(|| args.token.clone()))),
    }
}

/// What would happen to the rules of this host with `--keep-rules`. `None` if it has none.
async fn handover_summary(client: &Client, request: &Switch) -> Result<Option<Message>, CommandError> {
    // The join itself reports an error.
    let request = Switch { keep_rules: true, ..request.clone() };
    let Ok(Switched { summary, .. }) = post(client, &DryRunOnly, &request).await else { return Ok(None) };

    Ok(Some(summary).filter(|summary| !summary.is_empty()))
}

/// Warns of what the join has opened and closed, unless a plan has shown it.
async fn report_effect(
    env: &mut Environment,
    client: &Client,
    host: &str,
    before: Option<&HostExposure>,
    has_shown_plan: bool,
) {
    env.console.omits_plan_warnings = has_shown_plan;

    if !has_shown_plan {
        env.console.warn(
            Message::from("the join may have closed listening ports; ").mention("status").then(" lists them"),
        );
    }
    if let Some(warning) = before.and_then(|before| nfs::warning(before, |_| true)) {
        env.console.warn(warning);
    }
    warn_of_labels(env, client, host).await;
}

/// Warns of what the labels of the new member open or close through the existing rules.
async fn warn_of_labels(env: &mut Environment, client: &Client, host: &str) {
    if let Ok(Ok(impact)) = timeout(WARNINGS_TIMEOUT, client.query(&ImpactRequest::join_warnings(host))).await
    {
        env.console.warn_of(&impact.warnings);
    }
}

async fn own_exposure(client: &Client) -> Option<HostExposure> {
    let response = timeout(EXPOSURE_TIMEOUT, client.query(&ExposureRequest::default())).await.ok()?.ok()?;

    response.hosts.into_iter().find(|host| host.answered)
}

/// Waits until the host enforces the rules of the cluster. Fails early if the host keeps its last rules.
async fn wait_until_following(
    client: &Client,
    switched: &Switched,
    is_new_member: bool,
) -> Result<ClusterStatus, String> {
    let Switched { member, has_consent, .. } = switched;
    let report_path = object_path(&ResourceKey::global(Kind::NodeReport, &member.name));
    let started = Instant::now();
    let mut held_since = None;

    while started.elapsed() < WAIT_MAX {
        let status = wait_until_member(client, member).await?;
        let state = status.member(&member.id).and_then(|own| own.enforcement.as_ref());
        if state.is_some_and(|state| *state != EnforcementState::WaitingForSync) {
            return Ok(status);
        }

        let report = NodeReport::read(&client.get(&report_path).await.unwrap_or_default());
        let Some(LostChanges { opens, closes_ssh, .. }) = report.lost_changes.as_deref() else { continue };
        let keeps_last_rules = !opens.is_empty() && !has_consent;
        if !keeps_last_rules {
            continue;
        }
        let since = *held_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= COMPARISON_TIME {
            // `--discard` has no effect on a member that has followed its cluster.
            let or_discard = if is_new_member { ", or repeat the join with --discard" } else { "" };
            let effect =
                if *closes_ssh { "close SSH for some clients".to_owned() } else { format!("open {opens}") };
            return Err(format!(
                "{} has joined, but keeps its last rules, because those of the cluster would {effect}. It follows the cluster as soon \
                 as that closes as much, so add its allow rules first. Then add its other rules, and run `appliance protect` for it. \
                 To give up its last rules, run `appliance cluster resume`{or_discard}",
                member.name
            ));
        }
    }
    Err(not_following(member, "it is not ready yet"))
}

async fn wait_until_member(client: &Client, member: &MemberName) -> Result<ClusterStatus, String> {
    let is_member = |status: &ClusterStatus| {
        status.quorum && status.node == member.id && status.member(&member.id).is_some()
    };

    wait_for_status(client, WAIT_MAX, is_member).await.map_err(|last| not_following(member, &last))
}

fn not_following(member: &MemberName, state: &str) -> String {
    format!(
        "{} has joined, but does not follow the cluster after {} s ({state}). It keeps trying. Read `journalctl -u appliance`",
        member.name,
        WAIT_MAX.as_secs()
    )
}

/// Turns an address into `HOST:PORT`. It can also be a host without a port, or the URL from a kubeconfig.
fn with_port(address: &str) -> String {
    let address = address.trim().trim_start_matches("https://").trim_end_matches('/');
    match address.trim_start_matches('[').trim_end_matches(']').parse() {
        Ok(IpAddr::V6(host)) => format!("[{host}]:{DEFAULT_PORT}"),
        _ if !address.contains(':') => format!("{address}:{DEFAULT_PORT}"),
        _ => address.to_string(),
    }
}

/// Finds the token in any output of `token create`. Other text is passed on, and the node says what is wrong with it.
fn token_in(text: &str) -> Result<String, Message> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '.');
    // The name of a host can begin like a token, but is shorter.
    let token = words.filter(|word| word.starts_with(TOKEN_PREFIX)).max_by_key(|word| word.len());
    match token.unwrap_or(text.trim()) {
        "" => Err(Message::from("there is no token: create one with ")
            .mention("token create")
            .then(" on a member, and give it with --token")),
        token => Ok(token.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_gets_the_default_port() {
        for (typed, address) in [
            ("10.0.0.1", "10.0.0.1:6443"),
            ("https://host1:7443/", "host1:7443"),
            ("fd00::1", "[fd00::1]:6443"),
            ("[fd00::1]", "[fd00::1]:6443"),
            ("[fd00::1]:7443", "[fd00::1]:7443"),
        ] {
            assert_eq!(with_port(typed), address);
        }
    }

    #[test]
    fn token_is_found_as_people_paste_it() {
        for text in [
            "at1.ab.cd.ef\r\n",
            " “at1.ab.cd.ef” ",
            "token: 'at1.ab.cd.ef'",
            "{\"token\": \"at1.ab.cd.ef\"}",
            "# Valid for one host. On the new host, give the token to `appliance ctl join`, or run:\nappliance run --join at1.example:6443 --token at1.ab.cd.ef\n",
        ] {
            assert_eq!(token_in(text), Ok("at1.ab.cd.ef".to_string()), "{text}");
        }
        assert!(token_in(" \n").is_err());
    }
}
