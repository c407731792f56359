//! `datastore check-felix`: finds objects that an unmodified Felix, the agent of Calico, would ignore or fail to load in the same cluster.
//! It proposes replacements that both programs enforce in the same way.

mod findings;

use appliance_resources::blocks::BLOCK;
use appliance_resources::{Kind, Message, yaml};

use self::findings::{Objects, findings};
use crate::args::CheckFelix;
use crate::client::Client;
use crate::client::api_path::{collection_path, with_query};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::object;

pub(super) async fn run(args: &CheckFelix, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let blocks =
        with_query(&collection_path(Kind::GlobalNetworkSet, None), &[("labelSelector", Some(BLOCK))]);
    let objects = Objects {
        host_endpoints: list(&client, Kind::HostEndpoint).await?,
        workload_endpoints: list(&client, Kind::WorkloadEndpoint).await?,
        profiles: list(&client, Kind::Profile).await?,
        policies: [
            list(&client, Kind::GlobalNetworkPolicy).await?,
            list(&client, Kind::NetworkPolicy).await?,
            list(&client, Kind::StagedGlobalNetworkPolicy).await?,
            list(&client, Kind::StagedNetworkPolicy).await?,
        ]
        .concat(),
        configurations: list(&client, Kind::FelixConfiguration).await?,
        blocks: object::items(&client.get(&blocks).await?).to_vec(),
    };

    let found = findings(&objects);
    env.console.note_json(|| serde_json::json!({"findings": found}));
    if args.replacements {
        let manifests: Vec<String> =
            found.iter().flat_map(|finding| &finding.replacements).map(yaml::write).collect();
        env.console.out(&manifests.join("---\n"));
        return Ok(ExitStatus::Success);
    }

    for finding in &found {
        env.console.out(&format!("{}: {}\n", finding.object, finding.why));
    }
    if found.is_empty() {
        env.console.out("Felix enforces all objects\n");
        return Ok(ExitStatus::Success);
    }

    let advice = Message::from("To replace them: ").ctl("datastore check-felix --replacements > new.yaml");
    env.console.say(advice.then(", read the file, and apply it with --atomic\n"));
    Ok(ExitStatus::Failure)
}

async fn list(client: &Client, kind: Kind) -> Result<Vec<serde_json::Value>, CommandError> {
    Ok(object::items(&client.get(&collection_path(kind, None)).await?).to_vec())
}
