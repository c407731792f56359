//! Checks `export` and `sync` in the state that a sequence has left.

use appliance_resources::AnyResource;
use appliance_resources::blocks::LIST;
use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::protection::{COMMAND, is_own_endpoint};

use crate::cluster::Cluster;
use crate::model::Model;
use crate::observed;
use crate::step::HOSTS;

const SYNC: &str = "sync -f - --yes --now";
const CHECK: &str = "sync -f - --check";

pub(crate) async fn export(cluster: &Cluster) -> Result<String, String> {
    run(cluster, "export", "").await
}

/// The export must restore all verdicts in a cluster without rules. Then an `earlier` export must bring back its own lines.
pub(crate) async fn check(cluster: &Cluster, model: &Model, earlier: &str) -> Result<(), String> {
    let file = export(cluster).await?;
    if commands(&file).is_empty() || model.trial.is_some() {
        return Ok(());
    }
    run(cluster, CHECK, &file).await?;
    cluster.remove_guards().await;
    cluster.delete(|object| can_be_restored(object, model)).await;
    run(cluster, SYNC, &file).await?;
    cluster.report_addresses().await;
    observed::compare_policy(cluster, model).map_err(|why| format!("after a sync of\n{file}{why}"))?;
    let again = export(cluster).await?;
    if again != file {
        return Err(format!("a sync of\n{file}has led to\n{again}"));
    }

    let names_only_members =
        HOSTS.iter().all(|host| model.members.contains_key(host) || !earlier.contains(host));
    if commands(earlier).is_empty() || !names_only_members {
        return Ok(());
    }
    run(cluster, SYNC, earlier).await?;
    run(cluster, CHECK, earlier).await?;
    let (after, wanted) = (export(cluster).await?, commands(earlier));
    let mut found = commands(&after);
    // A host that the file does not name keeps its protection.
    found.retain(|line| {
        wanted.contains(line) || !line.starts_with("protect ") || !commands(&file).contains(line)
    });
    if found == wanted { Ok(()) } else { Err(format!("a sync of\n{earlier}has led to\n{after}")) }
}

/// A file can neither protect a host that has left, nor add a rule for a deleted one.
fn can_be_restored(object: &AnyResource, model: &Model) -> bool {
    let (metadata, is_member) = (object.meta(), |host: &str| model.members.contains_key(host));
    match object {
        _ if object.expiries().next().is_some() => false,
        AnyResource::HostEndpoint(endpoint) => is_own_endpoint(endpoint) && is_member(&endpoint.spec.node),
        AnyResource::FelixConfiguration(_) => metadata.name.strip_prefix(NODE_PREFIX).is_some_and(is_member),
        AnyResource::GlobalNetworkSet(_) => {
            object.block().is_some() && object.ban().is_none() && !metadata.labels.contains_key(LIST)
        }
        _ => metadata.annotations.get(COMMAND).is_some_and(|command| {
            HOSTS.iter().all(|host| model.nodes.contains_key(host) || !command.contains(host))
        }),
    }
}

fn commands(file: &str) -> Vec<&str> {
    file.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
}

async fn run(cluster: &Cluster, line: &str, file: &str) -> Result<String, String> {
    let output = cluster.ctl("root", line, file).await;
    if output.code == 0 { Ok(output.out) } else { Err(format!("`{line}` has failed for\n{file}{output:?}")) }
}
