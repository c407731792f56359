//! `datastore`: moves data from and to Calico. `migrate` locks, exports and imports it, and `check-felix` finds objects that Felix
//! does not enforce.
//!
//! Unlike that of calicoctl, the export is a manifest that `apply -f` reads. Objects that every cluster has itself are left out.

mod check_felix;
mod import;

#[cfg(feature = "testing")]
pub use self::import::read_export;

use appliance_resources::compact::CompactSort;
use appliance_resources::kinds::profile::DEFAULT_ALLOW_PROFILE;
use appliance_resources::{Kind, ResourceKey, yaml};
use serde_json::{Value, json};

use crate::args::{Datastore, Migrate};
use crate::client::Client;
use crate::client::api_path::{collection_path, object_path};
use crate::environment::Environment;
use crate::error::own_cause;
use crate::exit::{CommandError, ExitStatus};
use crate::object;
use crate::write::change::Change;
use crate::write::gate::{Consent, Untried};
use crate::write::writer::Writer;

pub(crate) async fn run(args: Datastore, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let text = match args {
        Datastore::CheckFelix(args) => return check_felix::run(&args, env).await,
        Datastore::Migrate(Migrate::Import(args)) => return import::run(&args, env).await,
        Datastore::Migrate(Migrate::Lock) => set_ready(env, false).await?,
        Datastore::Migrate(Migrate::Unlock) => set_ready(env, true).await?,
        Datastore::Migrate(Migrate::Export) => {
            let objects = export(&env.client()?).await?;
            env.console.note_json(|| json!({"items": objects}));
            Vec::from_iter(objects.iter().map(yaml::write)).join("---\n")
        }
    };
    env.console.out(&text);
    Ok(ExitStatus::Success)
}

/// Whether every cluster has this object itself, so that it is neither exported nor imported.
fn belongs_to_cluster(kind: Kind, name: &str) -> bool {
    match kind {
        Kind::ClusterInformation | Kind::Trial => true,
        Kind::Profile => name == DEFAULT_ALLOW_PROFILE,
        _ => !kind.is_stored(),
    }
}

/// `lock` and `unlock`: sets `datastoreReady`. Calico's programs ignore changes while it is false. Clients can still write, and the hosts
/// of this cluster keep enforcing changes.
async fn set_ready(env: &mut Environment, ready: bool) -> Result<String, CommandError> {
    let client = env.client()?;
    let planned = [Change::new("replace", cluster_information(), json!({"spec": {"datastoreReady": ready}}))];
    let checked = Untried::of_objects(env, &client, &planned).await?.pass(env, Consent::IfDangerous)?;

    let change = |stored: &Value| {
        let mut information = stored.clone();
        information["spec"]["datastoreReady"] = ready.into();
        Ok(information)
    };
    let written = Writer::new(&client, &checked).change("patch", &cluster_information(), &change).await;
    written.map_err(|error| error.into_command_error(""))?;
    Ok(format!("Datastore {}.\n", if ready { "unlocked" } else { "locked" }))
}

fn cluster_information() -> ResourceKey {
    ResourceKey::global(Kind::ClusterInformation, "default")
}

/// All objects. Tiers are the first, because policies need them.
async fn export(client: &Client) -> Result<Vec<Value>, CommandError> {
    let information = cluster_information();
    let found = client.get(&object_path(&information)).await;
    let found = found.map_err(|error| own_cause("get", &information, &error))?;
    if found["spec"]["datastoreReady"] != false {
        return Err("datastore is not locked. Run the `calicoctl datastore migrate lock` command in order to begin migration"
            .into());
    }
    let mut kinds = Kind::ALL.to_vec();
    kinds.compact_sort_by_key(|kind| *kind != Kind::Tier);
    let mut documents = Vec::new();
    for kind in kinds.into_iter().filter(|kind| kind.is_stored()) {
        let list = client.get(&collection_path(kind, None)).await?;
        let items = object::items(&list).iter();
        documents.extend(items.filter(|item| !belongs_to_cluster(kind, object::name(item))).map(document));
    }
    Ok(documents)
}

fn document(object: &Value) -> Value {
    let mut object = object::without_server_fields(object.clone());
    object::take_version(&mut object);
    object
}
