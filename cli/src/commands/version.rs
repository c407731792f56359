//! `version`: the version of this command and of the cluster.

use std::time::Duration;

use appliance_resources::{Kind, Message, ResourceKey};
use serde_json::{Value, json};

use crate::args::Version;
use crate::client::Client;
use crate::client::api_path::object_path;
use crate::duration;
use crate::environment::Environment;
use crate::error::cause;
use crate::exit::{CommandError, ExitStatus};

/// The version of the node that answers, and the type in ClusterInformation.
#[derive(PartialEq)]
struct Cluster {
    version: String,
    kind: String,
}

pub(crate) async fn run(args: &Version, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let poll = args.poll.as_deref().map(poll_interval).transpose()?;
    env.console.out(&format!("Client Version:    v{}\n", env!("CARGO_PKG_VERSION")));
    let commit = env.commit;
    env.console.out(&format!("Git commit:        {commit}\n"));
    let own = json!({"version": env!("CARGO_PKG_VERSION"), "commit": commit});
    env.console.note_json(|| own.clone());
    if args.client {
        return Ok(ExitStatus::Success);
    }
    let client = match env.client() {
        Ok(client) => client,
        // As in calicoctl, this is no failure.
        Err(reason) => {
            env.console.out("Unable to detect installed Calico version\n");
            env.console.report(&reason);
            return Ok(ExitStatus::Success);
        }
    };
    let Some(pause) = poll else {
        print(env, &cluster_version(&client).await?);
        return Ok(ExitStatus::Success);
    };
    let mut last = None;
    while !env.console.is_closed() {
        match cluster_version(&client).await {
            Ok(cluster) if last.as_ref() != Some(&cluster) => {
                env.console.note_json(|| own.clone());
                print(env, last.insert(cluster));
                env.console.flush_json();
            }
            Ok(_) => {}
            Err(error) => env.console.err(error.then("\n")),
        }
        tokio::time::sleep(pause).await;
    }
    Ok(ExitStatus::Success)
}

fn print(env: &mut Environment, Cluster { version, kind }: &Cluster) {
    env.console.out(&format!("Cluster Version:   {version}\nCluster Type:      {kind}\n"));
    env.console.note_json(|| json!({"clusterVersion": version.trim_start_matches('v'), "clusterType": kind}));
}

async fn cluster_version(client: &Client) -> Result<Cluster, Message> {
    let target = ResourceKey::global(Kind::ClusterInformation, "default");
    let failed = |error| {
        Message::from("unable to retrieve Cluster Version or Type: ").then(cause("get", &target, &error))
    };
    let server = client.get("/version").await.map_err(failed)?;
    let information = client.get(&object_path(&target)).await.map_err(failed)?;
    let text = |object: &Value, pointer| match object.pointer(pointer).and_then(Value::as_str) {
        None | Some("") => "unknown".to_string(),
        Some(text) => text.to_string(),
    };
    // For example v1.33.0-appliance.0.1.0: the version of Kubernetes that clients may expect, and our own.
    let version = text(&server, "/gitVersion");
    let version = version.split_once("-appliance.").map_or(version.clone(), |(_, own)| format!("v{own}"));
    let kind = text(&information, "/spec/clusterType");
    Ok(Cluster { version, kind })
}

fn poll_interval(text: &str) -> Result<Duration, CommandError> {
    let interval = duration::parse(text).ok().filter(|interval| !interval.is_zero());
    interval.ok_or_else(|| CommandError::from(format!("invalid poll duration specified: {text}")))
}
