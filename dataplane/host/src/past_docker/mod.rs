//! Keeps the rules in iptables that let the connections of `--past-docker` pass Docker's FORWARD policy.
//!
//! Our own table marks the packets, so these rules only accept that mark, and name no connection. They exist only while a rule has
//! the option. `chains` reads this from our table in the kernel, which also works with a saved ruleset and without a quorum. `script`
//! calculates the change, and `iptables` runs the host's programs.

mod chains;
mod script;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use appliance_resources::nat::PAST_DOCKER_CHAIN;
use appliance_resources::network::docker::MAIN_CHAIN;
use tokio::time::Instant;
use tracing::info;

pub use self::chains::{MARKING_CHAIN, chain_with_mark};
use self::script::Listing;
use crate::iptables::Iptables;
use crate::legacy_tables;
use crate::nf_tables::NfTables;

/// The time until the next attempt after a failure, and between two listings of iptables-legacy, which announces no change.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the rules in all four rulesets of iptables, in the network namespace of the calling thread.
pub struct Keeper {
    own_table: String,
    netlink: Option<NfTables>,
    /// The last generation of nftables, and the mark that our table had then.
    known: Option<(u32, Option<u32>)>,
    tables: [FilterTable; 4],
}

/// What is known about one table `filter`.
struct FilterTable {
    iptables: Iptables,
    /// The mark at the last check. `None` if no rule had the option.
    mark: Option<u32>,
    /// When the table needs a check even if nothing is known to have changed.
    due: Option<Instant>,
    has_own_chain: bool,
    /// Docker's bridges. They must stay closed after a flush has removed the rules that name them.
    bridges: BTreeSet<String>,
    problem: Option<String>,
}

/// Removes our rules from all tables. Returns the problems.
pub async fn remove() -> io::Result<Vec<String>> {
    let netlink = NfTables::open()?;

    let mut problems = Vec::new();
    for mut table in Iptables::ALL.map(FilterTable::new) {
        table.check(&netlink, None).await;
        problems.extend(table.problem);
    }
    Ok(problems)
}

impl Keeper {
    /// `own_table` is the name of our table in the family `inet`.
    pub fn new(own_table: String) -> Keeper {
        Keeper { own_table, netlink: None, known: None, tables: Iptables::ALL.map(FilterTable::new) }
    }

    /// Adds, repairs or removes our rules. Returns the current problems. If nothing has changed, it costs one netlink request.
    pub async fn follow_own_table(&mut self) -> Vec<String> {
        match self.check_tables().await {
            Ok(()) => self.tables.iter().filter_map(|table| table.problem.clone()).collect(),
            Err(error) => vec![format!("cannot check the rules for --past-docker: {error}")],
        }
    }

    async fn check_tables(&mut self) -> io::Result<()> {
        let netlink = match &self.netlink {
            Some(netlink) => netlink,
            None => self.netlink.insert(NfTables::open()?),
        };
        let generation = netlink.generation()?;
        let mark = match self.known {
            Some((known, mark)) if known == generation => mark,
            _ => chains::own_mark(netlink, &self.own_table)?,
        };
        let has_new_generation = self.known != Some((generation, mark));
        self.known = Some((generation, mark));

        for table in &mut self.tables {
            let is_due = table.due.is_some_and(|due| due <= Instant::now());
            // The tables of iptables-nft are part of nftables, so a change of them causes a new generation.
            let may_have_changed = has_new_generation && !table.iptables.is_legacy;
            if is_due || table.mark != mark || may_have_changed {
                table.check(netlink, mark).await;
            }
        }
        Ok(())
    }
}

impl FilterTable {
    fn new(iptables: Iptables) -> FilterTable {
        FilterTable {
            iptables,
            mark: None,
            due: Some(Instant::now()),
            has_own_chain: false,
            bridges: BTreeSet::new(),
            problem: None,
        }
    }

    /// Makes the table accept this mark, or removes our rules without one. Notes any problem, and when the next check is due.
    async fn check(&mut self, netlink: &NfTables, mark: Option<u32>) {
        self.mark = mark;
        self.problem = match self.repair(netlink).await {
            Err(error) if mark.is_some() => {
                Some(format!("Docker may drop the connections of rules with --past-docker: {error}"))
            }
            Err(error) if self.has_own_chain => {
                Some(format!("cannot remove the chain {PAST_DOCKER_CHAIN} of --past-docker: {error}"))
            }
            // A host that does not use the option needs no iptables.
            Err(_) | Ok(()) => None,
        };

        let needs_polling = self.problem.is_some() || (self.iptables.is_legacy && mark.is_some());
        self.due = needs_polling.then(|| Instant::now() + POLL_INTERVAL);
    }

    async fn repair(&mut self, netlink: &NfTables) -> io::Result<()> {
        if !self.needs_listing(netlink)? {
            return Ok(());
        }

        let text = self.iptables.list().await?;
        let listing = Listing(&text);
        self.has_own_chain = listing.has_chain(PAST_DOCKER_CHAIN);

        // A bridge is remembered for as long as its interface exists.
        self.bridges.extend(listing.bridges().map(str::to_owned));
        self.bridges.retain(|name| Path::new("/proc/sys/net/ipv4/conf").join(name).exists());

        let Some(script) = listing.script(self.mark, &self.bridges) else { return Ok(()) };
        self.iptables.restore(&script).await?;
        self.has_own_chain = self.mark.is_some();
        info!("changed the chain {PAST_DOCKER_CHAIN} of {} for --past-docker", self.iptables.name());
        Ok(())
    }

    /// Whether the table may need a change. This check avoids running iptables on a host without Docker or without the option.
    fn needs_listing(&mut self, netlink: &NfTables) -> io::Result<bool> {
        if self.iptables.is_legacy {
            return Ok(legacy_tables::loaded(self.iptables.family).contains("filter"));
        }

        let family = self.iptables.family;
        self.has_own_chain = chains::is_in_filter(netlink, family, PAST_DOCKER_CHAIN)?;
        Ok(self.has_own_chain || (self.mark.is_some() && chains::is_in_filter(netlink, family, MAIN_CHAIN)?))
    }
}
