//! Finds the hosts on the way of a trace whose kernels may treat the packet differently, because they lack the current rules.

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_protocol::enforcement::{LagCause, LaggingHost};
use tokio::time::{sleep, timeout};

use crate::api::Api;
use crate::enforcement::lagging_among;

/// Time limit for one request for the reports.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(2);

/// How often the hosts are checked again. Every host is behind for a moment after a change, which is not worth a warning.
const RETRIES_MAX: usize = 10;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Returns those of `hosts` that lack the current rules. With `waits`, a host that is merely behind gets a moment to catch up.
pub(super) async fn among(api: &Api, hosts: &BTreeSet<String>, waits: bool) -> Vec<LaggingHost> {
    let mut lagging = at_present(api, hosts).await;
    for _ in 0..RETRIES_MAX {
        if !waits || lagging.iter().all(|host| host.cause != LagCause::Behind) {
            break;
        }
        sleep(RETRY_PAUSE).await;
        lagging = at_present(api, hosts).await;
    }
    lagging
}

async fn at_present(api: &Api, hosts: &BTreeSet<String>) -> Vec<LaggingHost> {
    if let Ok(Ok(lagging)) = timeout(REPORTS_TIMEOUT, lagging_among(api, hosts)).await {
        return lagging;
    }

    let unknown =
        |name: &String| LaggingHost { name: name.clone(), cause: LagCause::Unknown, silent_seconds: None };
    hosts.iter().map(unknown).collect()
}
