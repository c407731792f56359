//! Switches IPv4 forwarding for the NAT of the last ruleset, while the node has no policy of its own to enforce.
//!
//! A boot loads the table, but not the flags of the interfaces. The guard in the kernel decides which flags are safe.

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

/// Repairs wait for the listing, and beside a busy table nft may never finish it.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct KeptForwarding {
    table: KeptTable,
    /// The last error, so that the log has it only once.
    problem: Option<String>,
}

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

    /// Runs each second, because interfaces can appear at any time.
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
    // The flags belong to whoever has set `ip_forward`.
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
