//! Copies the saved ruleset to where the boot unit finds it, if the data directory is on a file system of its own.
//!
//! The boot unit runs before the network, and cannot wait for a volume that needs the network. The node's unit provides the folder
//! as its second `StateDirectory`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use appliance_cluster::data_dir::layout::DATAPLANE;
use appliance_dataplane::saved_ruleset::RULESET_FILE;

/// The copy can be older than the saved ruleset by this time.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until it is aborted.
pub(super) async fn run(data_dir: PathBuf) {
    let folders = std::env::var_os("STATE_DIRECTORY").unwrap_or_default();
    let Some(folder) = std::env::split_paths(&folders).find(|folder| folder.ends_with("appliance-boot"))
    else {
        return std::future::pending().await;
    };
    let (saved, copy) = (data_dir.join(DATAPLANE).join(RULESET_FILE), folder.join(RULESET_FILE));
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    if device(&data_dir) == device(&folder) {
        // The data may have moved here, and nothing would update an earlier copy.
        let _ = fs::remove_file(&copy);
        return std::future::pending().await;
    }
    let (mut copied, mut has_warned) = (None, false);
    loop {
        let (saved, copy) = (saved.clone(), copy.clone());
        let result = tokio::task::spawn_blocking(move || update(&saved, &copy, copied)).await;
        match result.unwrap_or_else(|error| Err(error.into())) {
            Ok(version) => (copied, has_warned) = (version, false),
            Err(_) if has_warned => {}
            Err(error) => {
                tracing::warn!(
                    "cannot copy the ruleset to {}, so the host may boot with an older policy: {error}",
                    folder.display()
                );
                has_warned = true;
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Replaces the copy if the file has changed since the time `copied`. Returns the time of its last change.
fn update(saved: &Path, copy: &Path, copied: Option<SystemTime>) -> io::Result<Option<SystemTime>> {
    let mut file = match File::open(saved) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let changed = Some(file.metadata()?.modified()?);
    if changed != copied {
        let temporary = copy.with_extension("new");
        let mut new = File::create(&temporary)?;
        io::copy(&mut file, &mut new)?;
        new.sync_all()?;
        fs::rename(&temporary, copy)?;
    }
    Ok(changed)
}
