//! Decides at start-up whether this node continues as the member in its data directory, forms a new cluster, or joins the cluster that
//! `--join` names.
//!
//! If the data directory contains an identity, the node keeps it, and refuses flags that contradict it. `--join` contradicts it only if
//! another cluster answers at that address: the members of a cluster change, and the flag may stay in a configuration file. If a crash
//! interrupts a join, the next start with the same flags continues it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use appliance_cluster::access::token::TokenText;
use appliance_cluster::address::{Host, JoinTarget, parse_node_name};
use appliance_cluster::data_dir::DataDir;
use appliance_cluster::data_dir::node_identity::{self, IdentityError, NodeIdentity};
use appliance_cluster::host;
use appliance_cluster::join::client::{self, JoinError, JoiningNode};
use appliance_cluster::join::search::{self, Answer};
use appliance_cluster::peers::entry::Entry;
use appliance_cluster::peers::peers_file;
use appliance_cluster::peers::proxy::PASSWORD_PAUSE;
use appliance_cluster::pki::key_files::KeyFiles;
use appliance_cluster::pki::tls;
use appliance_cluster::records::MemberId;
use appliance_cluster::recovery::reseed::{self, ReseedError};
use tokio::time::timeout;

use crate::config::Config;
use crate::config::setting::Source;
use crate::migrate::node_name::misread_name;

/// The start does not wait longer for the host that `--join` names. All hosts may start at the same time.
const JOIN_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// How this node starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StartMode {
    /// It continues as the member that the data directory belongs to.
    Member(NodeIdentity),
    /// It forms a new cluster and is its first member.
    NewCluster(NodeIdentity),
    /// It joins the cluster of `target` as a new member.
    Join { node_name: String, target: JoinTarget },
}

/// Why this node cannot start with these settings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartModeError {
    #[error(
        "--node-name {wanted} disagrees with the data directory, which belongs to node {stored}; leave the flag out, or \
         name another --data-dir to start a new node"
    )]
    OtherName { stored: String, wanted: String },
    #[error(
        "--join {wanted} disagrees with the data directory, which belongs to a member of cluster {cluster}; the host at \
         this address belongs to another cluster; leave the flag out, or name another --data-dir to join as a new node. To bring \
         the rules of a single host along, start it without the flag, and run \"appliance join\""
    )]
    OtherCluster { cluster: String, wanted: String },
    #[error(
        "--token needs --join: to join a cluster, add --join HOST:PORT, as \"appliance token create\" prints it; to form a \
         new cluster, leave out --token"
    )]
    TokenWithoutJoin,
    #[error(
        "--replica-only needs --join: the host that forms a new cluster is its first voter; to join a cluster, add --join HOST:PORT, as \
         \"appliance token create\" prints it"
    )]
    ReplicaWithoutJoin,
    #[error(
        "{path}: this host has not finished joining a cluster; to continue, start it with --join HOST:PORT --token TOKEN; to \
         form a new cluster instead, remove that file"
    )]
    UnfinishedJoin { path: PathBuf },
    #[error("the host name \"{host_name}\" is not a valid node name; set one with --node-name")]
    HostName { host_name: String },
    #[error("--node-name: \"{name}\" (from {origin}): {reason}")]
    InvalidName { name: String, origin: String, reason: String },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Reseed(#[from] ReseedError),
}

impl StartModeError {
    /// Whether a join has failed after it had reached a server.
    pub(crate) fn is_refused_join(&self) -> bool {
        match self {
            StartModeError::Join(error) | StartModeError::Reseed(ReseedError::Join(error)) => {
                error.has_reached_server()
            }
            _ => matches!(self, StartModeError::OtherCluster { .. }),
        }
    }
}

impl StartMode {
    /// Chooses the mode from the data directory and the settings. Writes nothing, and contacts no other member.
    pub(crate) fn choose(config: &Config, data_dir: &DataDir) -> Result<StartMode, StartModeError> {
        let stored = node_identity::load(data_dir.path())?;
        let inputs = Inputs {
            node_name: config.sourced_name(),
            join: config.join.clone(),
            has_token: config.token.is_some(),
            replica_only: config.replica_only,
            host_name: host::name(),
            unfinished_join: client::unfinished(data_dir.path()),
        };
        let (mode, source) = decide(stored, inputs)?;
        let name = mode.node_name();
        tracing::info!("node name is {name} (from {source})");
        if let Some((typed, file)) = config.sourced_name().filter(|(typed, _)| typed != name) {
            tracing::warn!(
                "node-name is {typed} in {file}, but an earlier version has read it as {name}; the node keeps the name {name}, \
                 which its endpoints need in spec.node; write node-name: \"{name}\" to end this warning"
            );
        }
        Ok(mode)
    }

    pub(crate) fn node_name(&self) -> &str {
        match self {
            StartMode::Member(identity) | StartMode::NewCluster(identity) => &identity.node_name,
            StartMode::Join { node_name, .. } => node_name,
        }
    }

    /// The hosts in this member's record to which others can connect.
    pub(crate) fn recorded_hosts(&self, data_dir: &Path) -> Vec<Host> {
        match self {
            StartMode::Member(identity) => peers_file::load_own_hosts(data_dir, identity),
            StartMode::NewCluster(_) | StartMode::Join { .. } => Vec::new(),
        }
    }

    /// Starts in this mode and returns the identity of the node. A node that joins, or that must replace its data,
    /// waits for other members.
    pub(crate) async fn apply(
        self,
        config: &Config,
        joiner: &JoiningNode<'_>,
    ) -> Result<NodeIdentity, StartModeError> {
        let data_dir = joiner.data_dir;
        let identity = match self {
            StartMode::Member(identity) => {
                if reseed::requested(data_dir).is_none() {
                    client::remove_unfinished(data_dir);
                }
                if let Err(error) =
                    Entry::update(data_dir, &identity, config.join.as_ref(), config.proxy.as_ref())
                {
                    tracing::error!("the new settings for join and proxy have no effect: {error}");
                }
                identity
            }
            StartMode::NewCluster(identity) => {
                node_identity::save(data_dir, &identity)?;
                identity
            }
            StartMode::Join { target, .. } => {
                join(joiner, &Entry::new(&target, config.proxy.as_ref()), config.token.as_ref()).await?
            }
        };
        match reseed::requested(data_dir) {
            Some(reason) => Ok(reseed::reseed(joiner, &identity, &reason).await?),
            None => Ok(identity),
        }
    }
}

/// Joins the cluster. If a proxy refuses the password, this waits and tries again. If the node ended instead, systemd would start it again,
/// and each start would send that password.
async fn join(
    joiner: &JoiningNode<'_>,
    entry: &Entry,
    token: Option<&TokenText>,
) -> Result<NodeIdentity, JoinError> {
    loop {
        match joiner.join(entry, token).await {
            Err(JoinError::Request(error)) if error.needs_password() && entry.refusal().is_some() => {
                tracing::error!("{error}");
                joiner.progress.send_replace(format!("this host waits to join its cluster: {error}").into());
                tokio::time::sleep(PASSWORD_PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Refuses a new `--join` on a host that is a member already, if another cluster answers at that address. Otherwise logs what the
/// flag does, and that a token has no effect.
pub(crate) async fn check_join(
    config: &Config,
    data_dir: &DataDir,
    mode: &StartMode,
) -> Result<(), StartModeError> {
    let StartMode::Member(identity) = mode else { return Ok(()) };
    if config.token.is_some() {
        log_ignored_token(identity);
    }

    let Some(target) = &config.join else { return Ok(()) };
    let (address, cluster) = (target.to_string(), identity.cluster_id.clone());
    let members = peers_file::load(data_dir.path(), &cluster);

    let is_known = identity.joined.as_ref() == Some(&address)
        || Entry::load(data_dir.path(), identity).is_some_and(|entry| entry.has_address(target))
        || members.iter().any(|member| member.api.contains(&address));
    if !is_known && is_other_cluster(data_dir.path(), identity, target).await {
        return Err(StartModeError::OtherCluster { cluster, wanted: address });
    }

    match identity.removed {
        true => tracing::warn!("--join {address} is ignored: cluster {cluster} has removed this host"),
        false => tracing::info!(
            "this host belongs to cluster {cluster} already; --join {address} only tells it where to look if it finds no leader"
        ),
    }
    Ok(())
}

fn log_ignored_token(identity: &NodeIdentity) {
    let sentence = format!(
        "the token is ignored with its labels, options and restriction, because this host has data of cluster {} already",
        identity.cluster_id
    );

    // The token with which a host has joined often stays in its settings.
    if identity.joined.is_some() && !identity.removed {
        tracing::info!("{sentence}");
    } else {
        tracing::warn!("{sentence}");
    }
}

async fn is_other_cluster(data_dir: &Path, identity: &NodeIdentity, target: &JoinTarget) -> bool {
    let keys = KeyFiles::try_load(data_dir);
    let Some(tls) = keys.and_then(|keys| tls::peer_tls(&keys).ok()) else { return false };
    matches!(
        timeout(JOIN_CHECK_TIMEOUT, search::ask(target, identity, tls.client)).await,
        Ok(Answer::OtherCluster)
    )
}

/// Reports to the member that `--join` names why this node does not join. That member also logs the reason.
pub(crate) async fn report_refusal(config: &Config, data_dir: &DataDir, error: &StartModeError) {
    let (StartModeError::OtherCluster { .. }, Some(target), Some(token)) =
        (error, &config.join, &config.token)
    else {
        return;
    };
    if let Ok(Some(identity)) = node_identity::load(data_dir.path()) {
        client::report_other_cluster(target, token, &identity).await;
    }
}

/// Everything that the decision depends on, except for the stored identity.
struct Inputs {
    node_name: Option<(String, Source)>,
    join: Option<JoinTarget>,
    has_token: bool,
    replica_only: bool,
    host_name: String,
    /// The file of an interrupted join.
    unfinished_join: Option<PathBuf>,
}

/// Returns the mode, and where the node name comes from.
fn decide(stored: Option<NodeIdentity>, inputs: Inputs) -> Result<(StartMode, String), StartModeError> {
    match stored {
        Some(stored) => {
            check_flags(&stored, &inputs)?;
            Ok((StartMode::Member(stored), "the data directory".to_owned()))
        }
        None => choose_for_first_start(inputs),
    }
}

/// Refuses flags that contradict the stored identity.
fn check_flags(stored: &NodeIdentity, inputs: &Inputs) -> Result<(), StartModeError> {
    let Some((name, source)) = &inputs.node_name else { return Ok(()) };

    // An earlier version may have read the name in the configuration file as another one, and stored that.
    let was_misread =
        || matches!(source, Source::File(_)) && misread_name(name).as_ref() == Some(&stored.node_name);
    if *name == stored.node_name || was_misread() {
        return Ok(());
    }

    Err(StartModeError::OtherName { stored: stored.node_name.clone(), wanted: name.clone() })
}

/// Chooses the mode of a node without a stored identity.
fn choose_for_first_start(inputs: Inputs) -> Result<(StartMode, String), StartModeError> {
    let (node_name, source) = match inputs.node_name {
        Some((name, source)) => match parse_node_name(&name) {
            Ok(name) => (name, source.to_string()),
            Err(reason) => {
                return Err(StartModeError::InvalidName { name, origin: source.to_string(), reason });
            }
        },
        None => (inputs.host_name.to_lowercase(), "the host name".to_owned()),
    };
    if parse_node_name(&node_name).is_err() {
        return Err(StartModeError::HostName { host_name: inputs.host_name });
    }
    let mode = match (inputs.join, inputs.unfinished_join) {
        (Some(target), _) => StartMode::Join { node_name, target },
        // With a token or an unfinished join, the operator wants this host to join a cluster. If the node formed a new
        // one, the host would have no policy.
        (None, _) if inputs.has_token => return Err(StartModeError::TokenWithoutJoin),
        (None, Some(path)) => return Err(StartModeError::UnfinishedJoin { path }),
        (None, None) if inputs.replica_only => return Err(StartModeError::ReplicaWithoutJoin),
        (None, None) => StartMode::NewCluster(NodeIdentity::founder(
            node_identity::new_cluster_id(),
            MemberId::random(),
            node_name,
        )),
    };
    Ok((mode, source))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs(node_name: Option<&str>, join: Option<JoinTarget>) -> Inputs {
        Inputs {
            node_name: node_name.map(|name| (name.to_owned(), Source::Flag)),
            join,
            has_token: false,
            replica_only: false,
            host_name: "My-Host".to_owned(),
            unfinished_join: None,
        }
    }

    fn target() -> JoinTarget {
        JoinTarget { host: Host::Name("other".to_owned()), port: 6443 }
    }

    fn stored() -> NodeIdentity {
        let cluster_id = "c0ffee00000000000000000000c0ffee".to_owned();
        NodeIdentity::founder(cluster_id, MemberId(7), "my-host".to_owned())
    }

    fn error(stored: Option<NodeIdentity>, inputs: Inputs) -> String {
        decide(stored, inputs).expect_err("refused").to_string()
    }

    #[test]
    fn first_start_uses_the_lower_case_host_name() {
        let (mode, source) = decide(None, inputs(None, None)).expect("a new cluster");
        assert!(matches!(mode, StartMode::NewCluster(_)), "{mode:?}");
        assert_eq!((mode.node_name(), source.as_str()), ("my-host", "the host name"));
    }

    #[test]
    fn first_start_uses_the_configured_name_unchanged() {
        let (mode, source) = decide(None, inputs(Some("web-1.rack"), Some(target()))).expect("joins");
        assert_eq!(mode, StartMode::Join { node_name: "web-1.rack".to_owned(), target: target() });
        assert_eq!(source, "the command line");
    }

    #[test]
    fn unfinished_join_prevents_a_new_cluster() {
        let unfinished =
            |join| Inputs { unfinished_join: Some("/data/join.json".into()), ..inputs(None, join) };
        let error = error(None, unfinished(None));
        for words in ["/data/join.json", "--join HOST:PORT --token TOKEN", "remove that file"] {
            assert!(error.contains(words), "{error}");
        }
        let (mode, _) = decide(None, unfinished(Some(target()))).expect("continues the join");
        assert_eq!(mode, StartMode::Join { node_name: "my-host".to_owned(), target: target() });
        let (mode, _) = decide(Some(stored()), unfinished(None)).expect("the stored identity wins");
        assert_eq!(mode, StartMode::Member(stored()));
    }

    #[test]
    fn node_with_a_misread_name_keeps_it() {
        let in_file = |name: &str| Inputs {
            node_name: Some((name.to_owned(), Source::File("c.yaml".to_owned()))),
            ..inputs(None, None)
        };
        for (typed, misread) in [
            ("007", "7.0"),
            ("1.10", "1.1"),
            ("1e3", "1000.0"),
            ("0x1F", "31"),
            ("no", "false"),
            ("On", "true"),
        ] {
            let stored = NodeIdentity::founder(stored().cluster_id, MemberId(7), misread.to_owned());
            assert_eq!(decide(Some(stored.clone()), in_file(typed)).expect(typed).0.node_name(), misread);
            assert!(error(Some(stored), in_file("008")).contains("disagrees"));
        }
        assert_eq!(decide(None, in_file("007")).expect("a new node").0.node_name(), "007");
        assert!(error(None, in_file("On")).starts_with("--node-name: \"On\" (from c.yaml): "));
    }

    #[test]
    fn later_starts_keep_the_name_and_refuse_another() {
        let member = (StartMode::Member(stored()), "the data directory".to_owned());
        assert_eq!(decide(Some(stored()), inputs(None, None)).expect("a member"), member);
        assert_eq!(decide(Some(stored()), inputs(Some("my-host"), None)).expect("the same name"), member);
        let error = error(Some(stored()), inputs(Some("x"), None));
        assert!(error.contains("--node-name x") && error.contains("node my-host"), "{error}");
    }

    #[test]
    fn token_without_join_prevents_a_new_cluster() {
        let with_token = |join| Inputs { has_token: true, ..inputs(None, join) };
        assert!(error(None, with_token(None)).contains("add --join HOST:PORT"));
        decide(Some(stored()), with_token(None)).expect("a member needs no token");
        decide(None, with_token(Some(target()))).expect("joins");
    }

    #[test]
    fn replica_forms_no_new_cluster() {
        let replica = |join| Inputs { replica_only: true, ..inputs(None, join) };
        assert!(error(None, replica(None)).contains("--replica-only needs --join"));
        decide(None, replica(Some(target()))).expect("joins");
        decide(Some(stored()), replica(None)).expect("a member stays one");
    }

    #[test]
    fn host_without_a_usable_name_needs_the_flag() {
        let nameless = Inputs { host_name: String::new(), ..inputs(None, None) };
        assert!(error(None, nameless).contains("--node-name"));
    }
}
