//! `snapshot`: saves a snapshot of the cluster; verifies and restores snapshot files without a node.

use std::path::Path;

use appliance_protocol::path;
use appliance_resources::{FailureCause, yaml};
use serde_json::json;

use super::args::{Snapshot, SnapshotRestore, SnapshotSave, SnapshotStatus};
use super::atomic_file::AtomicFile;
use super::cluster_error;
use crate::client::api_path::with_query;
use crate::environment::Environment;
use crate::environment::offline::{RestoreArgs, StoppedChange};
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::views;
use crate::views::snapshot::SECOND_FILE;
use crate::write::gate::{Consent, Untried};

/// The question for a restore that keeps the members of the snapshot.
const ADMISSION: &str = "Each of these hosts will be admitted with the certificate that it has. Use --leave-out for each that was \
                         stolen, removed or restricted after the snapshot.";

pub(crate) async fn run(verb: Snapshot, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Snapshot::Save(args) => save(&args, env).await,
        Snapshot::Status(args) => status(&args, env),
        Snapshot::Restore(args) => restore(args, env).await,
    }
}

async fn save(args: &SnapshotSave, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let path = with_query(path::SNAPSHOT, &[("resourceVersion", args.stale.then_some("0"))]);
    let client = env.client()?;
    if args.file == Path::new("-") {
        if env.console.is_json() {
            return Err(
                "standard output cannot have both the snapshot and JSON; name a file, or leave out --json"
                    .into(),
            );
        }
        let saved = client.download(&path, &mut std::io::stdout().lock()).await.map_err(save_error)?;
        // The snapshot is on standard output, so the message goes to standard error.
        env.console.err(format!("revision {}, {} bytes, verified\n", saved.revision, saved.bytes));
        env.console.err(format!("{SECOND_FILE}\n"));
        return Ok(ExitStatus::Success);
    }
    let mut file = AtomicFile::create(&args.file, args.force)?;
    let saved = client.download(&path, &mut file).await.map_err(save_error)?;
    file.publish()?;

    let path = args.file.display().to_string();
    env.console.show(views::snapshot::saved(env.console.screen(), &path, saved.bytes));
    env.console.note_json(|| json!({"file": path, "revision": saved.revision, "bytes": saved.bytes}));
    Ok(ExitStatus::Success)
}

/// Replaces the node's message about a missing quorum, whose advice is for `get`, by one for this command.
fn save_error(error: ClientError) -> CommandError {
    match error {
        ClientError::Api(api) if api.cause == FailureCause::NoQuorum => {
            "the cluster has no quorum; to save the copy of this node, which may be old, add --stale".into()
        }
        error => cluster_error(error),
    }
}

fn status(args: &SnapshotStatus, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let progress = env.console.progress();
    let activity = progress.begin(format_args!("verifying {}", args.file.display()));
    let info = (env.offline.inspect)(&args.file)?;
    drop(activity);

    let format = args.format.output;
    env.console.print(format, || json!(info), |screen| views::snapshot::contents(screen, &info));

    if format.is_wide() {
        env.console.out(&format!("\n{}", yaml::write(&json!(info.file))));
    }
    Ok(ExitStatus::Success)
}

async fn restore(args: SnapshotRestore, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let output = args.format.output;
    let SnapshotRestore { file, data_dir, node_name, keep_members, leave_out, revision_jump, yes, format: _ } =
        args;
    let arguments =
        RestoreArgs { file, data_dir, node_name, revision_jump, seal_key: keep_members, leave_out };
    let kept_hosts = (env.offline.kept_hosts)(arguments.clone())?;

    // With JSON or YAML, standard output has only the result.
    env.console.has_data = output.is_data();
    // Show what the restore would change, and get the consent of the operator.
    let untried = Untried::of_stopped_node(env, StoppedChange::Restore(arguments.clone())).await;
    let consent = match &kept_hosts {
        Some(hosts) => {
            env.console.err(views::snapshot::kept_hosts(hosts));
            Consent::always(yes, ADMISSION)
        }
        None => Consent::if_dangerous(yes),
    };
    let checked = untried.pass(env, consent)?;

    let progress = env.console.progress();
    let activity = progress.begin(format_args!("restoring {}", arguments.file.display()));
    let restore = env.offline.restore;
    let restoring = tokio::task::spawn_blocking(move || restore(&checked, arguments));
    let (restored, warning) = restoring.await.map_err(|error| error.to_string())??;
    drop(activity);

    let mut result = json!(restored);
    if let Some(warning) = warning {
        result["warnings"] = json!([warning.to_string()]);
        env.console.warn(warning);
    }

    env.console.print(output, || result, |screen| views::snapshot::restored(screen, &restored));
    Ok(ExitStatus::Success)
}
