//! The two threads that learn addresses from responses.
//!
//! The *reader* receives the responses and adds their addresses. It never waits for the store, for nft or for a disk, because programs
//! wait for it. The *keeper* does the slow work: it compares the sets in the kernel with the book, and removes the addresses that have
//! ended. The kernel never removes one by itself, so they stay while the node is stopped.
//!
//! The *book* has the learned addresses of each *list*, which is the DNS patterns of one outgoing rule. A *held* response waits in a queue
//! of the kernel until the reader has added its addresses. The kernel holds responses only while the reader renews the *lease*, a set
//! member that expires. A *copied* response does not wait.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};
use tracing::debug;

use crate::connections::Connections;
use crate::dns::names::Names;
use crate::dns::renewal;
use crate::dns::streams::Streams;
use crate::dns::updates::Updates;
use crate::nft::Family;
use crate::nft::netlink::Netlink;
use crate::nft::netlink::dns_packets::{CopiedPackets, HeldPackets};
use crate::policy::desired::Domains;
use crate::rule_renderer::names;

/// How often the reader renews the lease.
const LEASE_INTERVAL: Duration = Duration::from_millis(500);

/// How often the keeper compares the sets and removes addresses.
const KEEP_INTERVAL: Duration = Duration::from_secs(60);

/// How long a change of policy waits until new sets are filled.
const FILL_TIMEOUT: Duration = Duration::from_secs(1);

/// The running threads. Dropping it ends them.
pub(crate) struct Learner {
    names: Names,
    /// Why the reader gets no held responses.
    pub(crate) queue_error: Option<io::Error>,
    reader: Option<JoinHandle<()>>,
    /// An eventfd that ends the reader.
    stop: Arc<OwnedFd>,
    /// Asks the keeper for a comparison, and for a message when that is done.
    keeper: mpsc::SyncSender<oneshot::Sender<()>>,
    updates: Arc<Updates>,
    renewal: AbortHandle,
}

struct Reader {
    names: Names,
    updates: Arc<Updates>,
    held: Option<HeldPackets>,
    copied: Option<CopiedPackets>,
    stop: Arc<OwnedFd>,
    streams: Streams,
}

struct Keeper {
    names: Names,
    updates: Arc<Updates>,
    netlink: Netlink,
    table: String,
}

impl Learner {
    /// Starts the threads in the network namespace of the calling thread.
    pub(crate) fn start(names: &Names, table: &str) -> io::Result<Learner> {
        let (updates, stop) = (Arc::new(Updates::open()?), Arc::new(eventfd(0, EventfdFlags::CLOEXEC)?));
        let (held, queue_error) = match HeldPackets::open() {
            Ok(held) => (Some(held), None),
            Err(error) => (None, Some(error)),
        };
        let copied =
            CopiedPackets::open().inspect_err(|error| debug!("no copies of DNS responses: {error}")).ok();

        let reader = Reader {
            names: names.clone(),
            updates: Arc::clone(&updates),
            held,
            copied,
            stop: Arc::clone(&stop),
            streams: Streams::default(),
        };
        let keeper = Keeper {
            names: names.clone(),
            updates: Arc::clone(&updates),
            netlink: Netlink::open()?,
            table: table.to_owned(),
        };

        let (sender, requests) = mpsc::sync_channel(1);
        thread::Builder::new().name("dns-keeper".to_owned()).spawn(move || keeper.run(&requests))?;
        let reader = thread::Builder::new().name("dns-reader".to_owned()).spawn(move || reader.run())?;
        let renewal = tokio::spawn(renewal::run(names.clone())).abort_handle();
        Ok(Learner {
            names: names.clone(),
            queue_error,
            reader: Some(reader),
            stop,
            keeper: sender,
            updates,
            renewal,
        })
    }

    /// Learns for these lists from now on. Their sets and rules must be in the kernel. Returns when the sets have their members.
    pub(crate) async fn learn_for(&self, lists: &[Arc<Domains>]) {
        self.names.book().set_lists(lists, self.names.now());
        if self.queue_error.is_none() && !lists.is_empty() {
            self.updates.renew_lease();
        }

        let (done, compared) = oneshot::channel();
        // If another request waits, that one compares these lists.
        if self.keeper.try_send(done).is_ok() {
            let _ = timeout(FILL_TIMEOUT, compared).await;
        }
    }

    /// Whether the reader has panicked.
    pub(crate) fn has_failed(&self) -> bool {
        self.reader.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl Drop for Learner {
    /// Waits until the reader has ended, because only one socket can read the queue, and the next learner needs it.
    fn drop(&mut self) {
        self.renewal.abort();
        if rustix::io::write(&self.stop, &1_u64.to_ne_bytes()).is_ok() {
            drop(self.reader.take().map(JoinHandle::join));
        }
    }
}

impl Reader {
    fn run(mut self) {
        let mut renewed = Instant::now();
        loop {
            let [is_stopped, has_held, has_copies] = self.wait();
            let Reader { names, updates, held, copied, streams, .. } = &mut self;
            let mut learn = |packet: &[u8]| {
                for response in streams.responses(packet) {
                    // The lock keeps the changes of both threads in the same order in the book and in the kernel.
                    let mut book = names.book();
                    updates.apply(&book.learn(&response, names.now()));
                }
            };

            if has_copies && let Some(copied) = copied {
                copied.read(&mut learn);
            }
            // The queue is also read before a stop, because the kernel drops the packets that still wait when it is closed.
            if (has_held || is_stopped)
                && let Some(held) = held
            {
                held.read(&mut learn);
            }
            if is_stopped {
                return;
            }

            if renewed.elapsed() >= LEASE_INTERVAL && held.is_some() && names.book().has_lists() {
                updates.renew_lease();
                renewed = Instant::now();
            }
        }
    }

    /// Whether the eventfd, the queue and the copies are readable.
    fn wait(&self) -> [bool; 3] {
        // A missing socket is replaced by the eventfd, which changes nothing.
        let stop = self.stop.as_fd();
        let sockets = [
            stop,
            self.held.as_ref().map_or(stop, AsFd::as_fd),
            self.copied.as_ref().map_or(stop, AsFd::as_fd),
        ];
        let mut sockets = sockets.map(|socket| PollFd::from_borrowed_fd(socket, PollFlags::IN));
        // After a signal, nothing is readable, and the caller waits again.
        let _ = poll(&mut sockets, Timespec::try_from(LEASE_INTERVAL).ok().as_ref());
        sockets.map(|socket| !socket.revents().is_empty())
    }
}

impl Keeper {
    fn run(self, requests: &mpsc::Receiver<oneshot::Sender<()>>) {
        let mut due = Instant::now() + KEEP_INTERVAL;
        loop {
            match requests.recv_timeout(due.saturating_duration_since(Instant::now())) {
                Ok(done) => {
                    self.compare();
                    let _ = done.send(());
                }
                Err(RecvTimeoutError::Timeout) => {
                    self.expire();
                    self.compare();
                    due = Instant::now() + KEEP_INTERVAL;
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn compare(&self) {
        let lists = self.names.book().lists();
        for domains in lists {
            match self.in_kernel(&domains) {
                Ok(members) => {
                    let mut book = self.names.book();
                    self.updates.apply(&book.compare(domains.id(), &members, self.names.now()));
                }
                Err(error) => debug!("cannot list the learned addresses: {error}"),
            }
        }
    }

    fn in_kernel(&self, domains: &Domains) -> io::Result<BTreeSet<IpAddr>> {
        let mut members = BTreeSet::new();
        for family in Family::ALL {
            match self.netlink.learned_addresses(&self.table, &names::learned(domains, family)) {
                // A rule can be for one IP version.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                listed => members.extend(listed?),
            }
        }
        Ok(members)
    }

    fn expire(&self) {
        let ending = self.names.book().ending(self.names.now());
        if ending.is_empty() {
            return;
        }

        // An address is in use if a tracked connection has it as its server.
        let mut in_use = BTreeSet::new();
        let listed = Connections::open().and_then(|mut connections| {
            connections.for_each(|connection, _| in_use.extend(ending.get(&connection.final_server.ip())))
        });
        if let Err(error) = listed {
            debug!("cannot find out which learned addresses are in use: {error}");
        }
        let mut book = self.names.book();
        self.updates.apply(&book.expire(&in_use, self.names.now()));
    }
}
