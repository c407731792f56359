//! `appliance ctl join`: a node that has a data directory becomes a member of another cluster.
//!
//! The join writes only into `joining/`, so a refusal leaves the node as it was, and the token is never stored. Once
//! `joining/` has an identity, the next start replaces the old data by it, also after a crash.

use std::path::Path;
use std::time::Duration;

use appliance_protocol::members::Switch;
use appliance_resources::Message;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::access::token::{JoinToken, TokenText};
use crate::address::{JoinTarget, parse_member_address, parse_node_name};
use crate::data_dir::files::{self, FileError};
use crate::data_dir::node_identity::NodeIdentity;
use crate::data_dir::{DataDir, consent, layout};
use crate::host;
use crate::join::client::{self, JoinError, JoiningNode};
use crate::join::protocol::{JoinPreview, PlannedJoin};
use crate::peers::entry::{Entry, ProxySetting};
use crate::peers::member_client::RequestError;
use crate::peers::own_addresses::OwnAddresses;

/// Time limit for the join. An operator waits for the result, so a wrong address is not tried for as long as at the start of a node.
const TIME_LIMIT: Duration = Duration::from_secs(18);

/// Time limit for the preview, which the join must wait for.
const PREVIEW_TIME_LIMIT: Duration = Duration::from_secs(15);

/// The settings of this node that concern a join.
#[derive(Clone, Debug)]
pub struct JoinSettings {
    pub addresses: OwnAddresses,
    /// `--node-name`
    pub node_name: Option<String>,
    /// `--join`
    pub join: Option<JoinTarget>,
    /// `--proxy`
    pub proxy: Option<ProxySetting>,
    pub replica_only: bool,
}

impl JoinSettings {
    /// Joins the cluster of the member at the address. Without a name here or in the settings, the host name counts.
    pub async fn join(&self, data_dir: &Path, request: &Switch) -> Result<NodeIdentity, Message> {
        let (entry, name) = self.check(request)?;
        let directory = data_dir.join(layout::JOINING);
        files::create_directory(&directory).map_err(|error| error.to_string())?;

        let node = self.node(&directory, &name);
        match timeout(TIME_LIMIT, node.join(&entry, Some(&TokenText(request.token.clone())))).await {
            Ok(Ok(identity)) => {
                if request.discard {
                    consent::give(data_dir, identity.member_id).map_err(|error| error.to_string())?;
                }
                Ok(identity)
            }
            Ok(Err(error)) => {
                if error.is_refusal() {
                    cancel(data_dir).map_err(|error| error.to_string())?;
                }
                Err(match error {
                    JoinError::Request(error) => error.message(),
                    other => other.to_string().into(),
                })
            }
            // The member may have added this node. The directory stays, so that the next attempt is the same member.
            Err(_) => Err(format!(
                "gave up after {} s: {}. Is that the API port of a member, by default 6443, and does `cluster-access`, if it was used there, admit \
                 this host? If only the response was lost, the same command completes the join",
                TIME_LIMIT.as_secs(),
                *node.progress.borrow()
            ).into()),
        }
    }

    /// Asks that member what the join would write. `None` if the join would be refused, so that it changes nothing.
    pub async fn preview(&self, data_dir: &Path, request: &Switch) -> Result<Option<PlannedJoin>, String> {
        let Ok((entry, name)) = self.check(request) else { return Ok(None) };
        let directory = data_dir.join(layout::JOINING);

        let node = self.node(&directory, &name);
        let preview =
            timeout(PREVIEW_TIME_LIMIT, node.preview(&entry, &TokenText(request.token.clone()))).await;
        let preview = preview.map_err(|_| format!("{} does not answer", request.address))?;

        match preview {
            Ok(JoinPreview::Admitted(planned)) => Ok(Some(*planned)),
            // The first attempt may have used the token up, and the next one completes that join.
            Ok(JoinPreview::Refused) if client::unfinished(&directory).is_some() => {
                Err("the cluster may have accepted an earlier attempt to join".to_owned())
            }
            Ok(JoinPreview::Refused)
            | Err(JoinError::Request(RequestError::OtherAuthority { .. } | RequestError::Untrusted { .. })) => {
                Ok(None)
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Checks the request against the node's settings. Returns the entry through which the node joins, and the name of the node.
    fn check(&self, request: &Switch) -> Result<(Entry, String), Message> {
        let Switch { address, token, node_name, proxy, .. } = request;
        let proxy = match (proxy, &self.proxy) {
            (Some(_), Some(_)) => {
                return Err("the node has the setting proxy; change it there, or leave out --proxy".into());
            }
            (Some(url), None) => Some(ProxySetting::parse(url).map_err(|why| format!("--proxy {why}"))?),
            (None, setting) => setting.clone(),
        };
        let target = parse_member_address(address).map_err(|why| format!("the address {address:?} {why}"))?;
        token.parse::<JoinToken>().map_err(|_| {
            Message::from("the token is not a join token; create one with ").mention("token create")
        })?;
        let name = self.name(node_name.as_deref())?;
        // The node would refuse to start with a setting that names another cluster.
        if let Some(other) = self.join.as_ref().filter(|other| **other != target) {
            return Err(format!(
                "the node has the setting join: {other}; remove it, restart the node, and repeat this command"
            )
            .into());
        }
        Ok((Entry::new(&target, proxy.as_ref()), name))
    }

    fn node<'a>(&self, directory: &'a Path, name: &'a str) -> JoiningNode<'a> {
        JoiningNode {
            data_dir: directory,
            name,
            peer: self.addresses.peer().borrow().clone(),
            api: self.addresses.api(),
            replica_only: self.replica_only,
            // Raft has the port. So the node begins as a replica, and the leader adds it to the Raft group when it can connect.
            listener: None,
            progress: watch::Sender::default(),
        }
    }

    /// The name of this node after a join.
    pub fn name(&self, wanted: Option<&str>) -> Result<String, String> {
        let name = match (wanted, &self.node_name) {
            (Some(wanted), Some(set)) if wanted != set => {
                return Err(format!(
                    "the node has the setting node-name: {set}; change it there, or leave out --node-name"
                ));
            }
            (_, Some(name)) => name.clone(),
            (Some(name), None) => name.to_owned(),
            (None, None) => host::name().to_lowercase(),
        };
        parse_node_name(&name)
            .map_err(|why| format!("the node name {name:?} {why}; set another with --node-name"))
    }
}

/// Discards the result of a join.
pub fn cancel(data_dir: &Path) -> Result<(), FileError> {
    files::remove_directory(&data_dir.join(layout::JOINING))
}

/// Replaces the old data by the result of a join, if there is one. A crash can interrupt this at any step. The old identity is deleted last
/// and the new one is moved last, so the next call can tell from them what remains to do.
pub fn finish(data_dir: &DataDir) -> Result<(), FileError> {
    let directory = data_dir.join(layout::JOINING);
    let old_identity = data_dir.join(layout::IDENTITY);
    let new_identity = directory.join(layout::IDENTITY);
    if !files::exists(&new_identity)? {
        return Ok(());
    }

    if files::exists(&old_identity)? {
        data_dir.delete_member()?;
    }

    for name in [layout::PKI, layout::PEERS, layout::HANDOVER, layout::OWN_RULES, layout::LEFT_BEHIND] {
        if files::exists(&directory.join(name))? {
            files::rename(&directory.join(name), &data_dir.join(name))?;
        }
    }
    files::rename(&new_identity, &old_identity)?;
    files::remove_directory(&directory)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn content(directory: &Path) -> Vec<String> {
        let mut found = Vec::new();
        for path in files::with_prefix(directory, "").unwrap() {
            let name = path.file_name().unwrap().to_string_lossy();
            match path.is_dir() {
                true => found.extend(content(&path).iter().map(|file| format!("{name}/{file}"))),
                false if name == layout::LOCK => {}
                false => found.push(format!("{name}={}", fs::read_to_string(&path).unwrap())),
            }
        }
        found.sort();
        found
    }

    fn check(before: &str, after: &str) {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        for (name, text) in before.split(' ').filter_map(|file| file.split_once('=')) {
            fs::create_dir_all(data_dir.join(name).parent().unwrap()).unwrap();
            fs::write(data_dir.join(name), text).unwrap();
        }
        finish(&data_dir).unwrap();
        assert_eq!(content(data_dir.path()).join(" "), after, "from {before}");
    }

    #[test]
    fn switch_is_completed_after_a_crash_at_any_step() {
        for state in [
            "identity.json=old dataplane/revision=12 pki/k=old store/db=old peers.json=old joining/pki/k=new joining/peers.json=new",
            "identity.json=old store/db=old joining/pki/k=new joining/peers.json=new",
            "joining/pki/k=new joining/peers.json=new",
            "pki/k=new joining/peers.json=new",
            "pki/k=new peers.json=new",
        ] {
            check(
                &format!("dataplane/r=last joining/identity.json=new {state}"),
                "dataplane/r=last identity.json=new peers.json=new pki/k=new",
            );
        }
    }

    #[test]
    fn join_without_a_response_changes_nothing() {
        let state = "identity.json=old joining/join.json=new store/db=old";
        check(state, state);
    }
}
