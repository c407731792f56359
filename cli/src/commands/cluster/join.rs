//! `join`: makes the node of this host a member of a cluster.

use std::net::IpAddr;
use std::time::Duration;

use appliance_analysis::exposure::HostExposure;
use appliance_protocol::members::{MemberName, Switch, Switched};
use appliance_protocol::path;
use appliance_protocol::queries::exposure::ExposureStatus;
use appliance_protocol::status::ClusterStatus;
use appliance_resources::command::WarningReason;
use appliance_resources::host::state::Protection;
use appliance_resources::{EnforcementState, Kind, LostChanges, Message, ResourceKey};
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::args::Join;
use super::{cluster_error, confirm, local_client, post, wait_for_status};
use crate::client::Client;
use crate::client::api_path::object_path;
use crate::config::{DEFAULT_PORT, DEFAULT_SOCKET};
use crate::enforcement::host_states;
use crate::enforcement::node_reports::Report;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::output::closed_ports;
use crate::response::decode;
use crate::services::nfs;
use crate::views::plan::PlanView;
use crate::views::words::many;
use crate::write::login_check;
use crate::write::plan::PlanRequest;

/// Time limit for the restart of the node and its first copy of the data.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// A host compares each change of the cluster with its last rules, so it gets this time to follow by itself.
const COMPARISON_TIME: Duration = Duration::from_secs(5);

const EXPOSURES: &str = "/apis/appliance/v1/exposures";

/// Time limit for the list of this host's ports, which must not hold up the join.
const EXPOSURE_TIMEOUT: Duration = Duration::from_secs(15);

/// The beginning of each join token.
const TOKEN_PREFIX: &str = "at1.";

/// A token is longer than this, because it has a hash of 64 digits. The name of a host that begins like one is shorter.
const TOKEN_BYTES_MIN: usize = 64;

pub(crate) async fn run(args: Join, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (address, given_token) = address_and_token(&args)?;
    let client = local_client(env, "join")?;
    let mut earlier = None;
    let is_stopped = args.data_dir.is_some()
        || match client.get_without_retry(path::STATUS).await {
            Ok(status) => {
                earlier = decode::<ClusterStatus>(&status).ok().map(|status| status.node);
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
    let text = match given_token.filter(|token| token != "-") {
        Some(token) => token,
        None => env.read_secret("Token (from `appliance token create` on a member): ")?,
    };
    let address = with_port(&address);
    let token = token_in(&text)?;
    let Join { node_name, proxy, discard, keep_rules, .. } = args;
    let mut request = Switch { address, token, node_name, proxy, discard, keep_rules, dry_run: false };
    if env.interactive && !is_stopped && !discard && !keep_rules {
        request.keep_rules = ask_for_handover(env, &client, &request).await?;
    }

    env.console.err(format!("Joining the cluster at {}\n", request.address));
    let activity = client.progress().begin("waiting until the cluster accepts this host");
    if is_stopped {
        let join = env.offline.join;
        let joined = tokio::task::spawn_blocking(move || join(args.data_dir, &request)).await;
        let name = joined.map_err(|error| error.to_string())??;
        env.console.outcome().record().changed = true;
        env.console
            .out(&format!("{name} has joined the cluster. Start its node now: systemctl start appliance\n"));
        if !discard {
            env.console
                .err("If this host has earlier rules, it keeps them while the cluster's rules would allow something that they deny.\n");
        }
        return Ok(ExitStatus::Success);
    }

    let before = own_exposure(&client).await.ok();
    let mut switched: Switched = decode(&post(&client, path::SWITCH, &request).await?)?;
    if (keep_rules || discard) && !switched.summary.is_empty() {
        env.console.err(switched.summary.clone().then("\n"));
    }

    let member = switched.member.clone();
    let is_new_member = earlier.as_ref() != Some(&member.id);
    env.console.outcome().record().changed = is_new_member;
    env.console.err(format!("Accepted as {}; waiting for the rules\n", member.name));
    activity.update("copying the rules of the cluster");
    if request.keep_rules && is_new_member {
        // The new member writes the rules by itself. The repeated request waits for the result.
        wait_until_member(&client, &member).await?;
        switched = decode(&post(&client, path::SWITCH, &request).await?)?;
    }
    if let Some(refusal) = &switched.refusal {
        return Err(CommandError::from(format!("{} has joined, but ", member.name))
            .then(refusal)
            .then(".\nUntil the cluster has these rules, the host keeps its last ones. ")
            .then("To give up the missing rules, repeat the join with --discard"));
    }
    let status = wait_until_following(&client, &switched, is_new_member).await?;
    drop(activity);

    let (name, cluster, others) = (&member.name, &status.cluster, status.members.len() - 1);
    env.console.say_either(
        &format!("{name} is a member of cluster {cluster}, with {others} more.\n"),
        format!("{name} has joined. The cluster has {}.\n", many(others + 1, "host", "hosts")),
    );

    let report = client.get(&object_path(&ResourceKey::global(Kind::NodeReport, name))).await;
    let state = report.ok().and_then(|report| host_states::of_report(&report, &[]));
    if state.is_some_and(|state| state.protection == Protection::Open && state.is_unprotected()) {
        env.console.say(
            Message::default()
                .either("No HostEndpoint applies to it", "It is not protected")
                .then(", so it accepts all traffic. To protect it: ")
                .ctl("protect")
                .then("\n"),
        );
    }
    if is_new_member {
        report_effect(env, &client, name, before.as_ref()).await;
    }
    Ok(ExitStatus::Success)
}

/// The two words can stand in any order. A token does not contain the address of its cluster.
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

/// Shows the rules of this host, and fails unless the user agrees to bring them along. Returns whether it has any.
async fn ask_for_handover(
    env: &mut Environment,
    client: &Client,
    request: &Switch,
) -> Result<bool, CommandError> {
    // An older node has no dry run. The join itself reports any other error.
    let dry_run = Switch { keep_rules: true, dry_run: true, ..request.clone() };
    let Ok(response) = post(client, path::SWITCH, &dry_run).await else { return Ok(false) };
    let Switched { summary, .. } = decode(&response)?;
    if summary.is_empty() {
        return Ok(false);
    }

    (env.discard_typed)();
    confirm(env, false, summary)?;
    Ok(true)
}

/// Says what the join has opened and closed: as a plan on a terminal, and otherwise as warnings.
async fn report_effect(env: &mut Environment, client: &Client, host: &str, before: Option<&HostExposure>) {
    // The cluster does not know which rules the host had alone, so its plan is right only for a host that had none.
    let was_open =
        before.is_some_and(|before| before.exposure.endpoints.is_empty() && before.exposure.nat.is_empty());

    let mut shows_own_ports = false;
    if let Some(mut planned) = PlanRequest::of_join(host).for_terminal(env, client).await {
        let groups = &mut planned.plan.change.groups;
        groups.iter_mut().for_each(|group| group.hosts.retain(|name| was_open || name != host));
        groups.retain(|group| !group.hosts.is_empty());
        shows_own_ports = groups.iter().flat_map(|group| &group.hosts).any(|name| name == host);

        if !planned.plan.is_empty() {
            env.console.out("\n");
            planned.show(env, PlanView { is_past: true, ..PlanView::default() });
        }
    }

    if !shows_own_ports {
        warn_of_closed_ports(env, client, before).await;
    } else if let Some(warning) = before.and_then(|before| nfs::warning(before, |_| true)) {
        env.console.warn(warning);
    }
    login_check::warn_of_join(env, client, host).await;
}

/// The host has joined, so a failure of the query is only a warning.
async fn warn_of_closed_ports(env: &mut Environment, client: &Client, before: Option<&HostExposure>) {
    match own_exposure(client).await {
        Ok(after) => {
            if let Some(warning) = closed_ports::warning(before, &after) {
                env.console.warn_with_reason(WarningReason::ClosesMore, &warning);
            }
        }
        Err(why) => env.console.warn(
            Message::from("cannot check whether the join has closed listening ports: ")
                .then(why.message)
                .then("; ")
                .mention("status")
                .then(" lists them"),
        ),
    }
}

async fn own_exposure(client: &Client) -> Result<HostExposure, CommandError> {
    let query = json!({"spec": {}});
    let Ok(response) = timeout(EXPOSURE_TIMEOUT, client.create(EXPOSURES, &query)).await else {
        return Err("the node does not respond in time".into());
    };

    let status: ExposureStatus = decode(&response?["status"])?;
    let host = status.hosts.into_iter().find(|host| host.answered);
    host.ok_or_else(|| "the node has not listed its ports".into())
}

/// Fails early if the host keeps its last rules.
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

        let report = Report::read(&client.get(&report_path).await.unwrap_or_default());
        let Some(LostChanges { opens, .. }) = report.lost_changes.as_deref() else { continue };
        // An older node reports neither what would open nor a consent.
        if !opens.is_empty()
            && !has_consent
            && held_since.get_or_insert_with(Instant::now).elapsed() >= COMPARISON_TIME
        {
            // `--discard` has no effect on a member that has followed its cluster.
            let or_discard = if is_new_member { ", or repeat the join with --discard" } else { "" };
            return Err(format!(
                "{} has joined, but keeps its last rules, because those of the cluster would open {opens}. It follows the cluster as soon \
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
        "{} has joined, but does not follow the cluster after {} s ({state}). It keeps trying; members of an older version need port \
         2380 too. Read `journalctl -u appliance`",
        member.name,
        WAIT_MAX.as_secs()
    )
}

/// Also accepts a host alone, and the URL in a kubeconfig.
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
