//! Keeps NAT working while the node enforces the saved ruleset and has no policy from the store yet.
//!
//! NAT needs IPv4 forwarding on its interfaces, and a boot restores our table but not these flags. So this file reads the *guard* from the
//! kernel, the chain that drops forwarded packets which no NAT rule needs. It switches forwarding on only for interfaces that NAT needs and
//! that the guard checks.

use std::io;
use std::time::Duration;

use appliance_host::forwarding::{self, Forwarding};
use appliance_host::interfaces::Monitor;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::nft::Nft;
use crate::reconciler::enforcer::Enforcer;
use crate::reconciler::listed_guard::ListedGuard;
use crate::rule_renderer::nat::FORWARD;

/// Time limit for listing the table. Repairs of the table wait meanwhile, and nft may never finish while other tables change often.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

/// The state between two calls of `update`.
#[derive(Default)]
pub(super) struct KeptForwarding {
    table: KeptTable,
    /// The last error, so that the log has it only once.
    problem: Option<String>,
}

/// What is known about the guard in the kernel.
#[derive(Default)]
enum KeptTable {
    #[default]
    Unread,
    /// The table has no guard, and none of our flags is on.
    Unguarded,
    Guarded(ListedGuard),
}

impl KeptForwarding {
    /// Notes that the table in the kernel may have changed.
    pub(super) fn forget_table(&mut self) {
        self.table = KeptTable::Unread;
    }

    /// Sets the forwarding flag of each interface as the guard requires. It is called each second, because interfaces can appear at any
    /// time.
    pub(super) async fn update(&mut self, enforcer: &mut Enforcer<impl Nft>) {
        let problem = self.follow_table(enforcer).await.err().map(|error| error.to_string());

        if let Some(error) = &problem
            && problem != self.problem
        {
            warn!("cannot switch IPv4 forwarding for the NAT of the last ruleset: {error}");
        }
        self.problem = problem;
    }

    async fn follow_table(&mut self, enforcer: &mut Enforcer<impl Nft>) -> io::Result<()> {
        if let KeptTable::Unread = self.table {
            self.table = match read_guard(enforcer).await? {
                Some(guard) => KeptTable::Guarded(guard),
                None => forwarding::switch_off_own().map(|()| KeptTable::Unguarded)?,
            };
        }

        match &self.table {
            KeptTable::Guarded(guard) => switch(guard),
            KeptTable::Unread | KeptTable::Unguarded => Ok(()),
        }
    }
}

async fn read_guard(enforcer: &mut Enforcer<impl Nft>) -> io::Result<Option<ListedGuard>> {
    if enforcer.known_table().is_some_and(|table| !table.chains.contains_key(FORWARD)) {
        return Ok(None);
    }

    let listing = timeout(LISTING_TIMEOUT, enforcer.text()).await?.map_err(io::Error::other)?;
    Ok(listing.as_deref().and_then(ListedGuard::parse))
}

fn switch(guard: &ListedGuard) -> io::Result<()> {
    // If the administrator or another program has set `ip_forward`, the node leaves the flags alone.
    if forwarding::is_global() {
        return Ok(());
    }

    for (name, interface) in Monitor::open()?.list()? {
        let wanted = match forwarding::of(&name) {
            Forwarding::Off if guard.needs(&name) && guard.checks(&name) => Forwarding::ForNat,
            Forwarding::ForNat if !guard.checks(&name) => Forwarding::Off,
            _ => continue,
        };

        if let Some(index) = interface.index {
            forwarding::set(index, wanted)?;
            info!("IPv4 forwarding of {name}: {wanted:?}");
        }
    }
    Ok(())
}
