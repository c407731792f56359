//! Reports to systemd that the node is ready, alive or stopping (`sd_notify(3)`). Without systemd nothing happens.

use sd_notify::NotifyState;

/// Whether systemd has started this process, and will start it again.
pub(crate) fn supervises() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some_and(|socket| !socket.is_empty())
}

/// Sends a state. A failure is only logged.
pub(crate) fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(std::slice::from_ref(&state)) {
        tracing::warn!("cannot send {state} to systemd: {error}");
    }
}

/// Tells systemd that the runtime still runs its tasks. Otherwise systemd restarts the node after `WatchdogSec`. Raft is not
/// checked: it waits for the disk, and a restart would not make that faster.
pub(crate) async fn feed_watchdog() {
    let Some(limit) = sd_notify::watchdog_enabled().filter(|limit| !limit.is_zero()) else { return };
    loop {
        notify(NotifyState::Watchdog);
        tokio::time::sleep(limit / 4).await;
    }
}
