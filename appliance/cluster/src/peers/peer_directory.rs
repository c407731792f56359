//! A task that follows the members' records, and publishes what others need of them: the addresses to which the transport connects, the
//! members that it must refuse or limit, and the connections that the firewall must keep open.
//!
//! While the store is empty, the addresses come from `peers.json`. Raft decides who is a member, so an outdated address here does no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use appliance_host::network::resolvers;
use appliance_resources::compact::CollectMap;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_storage::{Event, Key, Reader, Record, Revision, Watcher};
use tokio::sync::watch;

use crate::peers::name_lookup::{self, NameLookup, Resolver};
use crate::peers::own_addresses::OwnAddresses;
pub(crate) use crate::peers::peer_records::Peers;
use crate::peers::peer_records::{PeerRecords, concerns_peers};
use crate::peers::peers_file::{self, MemberAddresses};
use crate::records::{self, MemberId, MemberRecord};
use crate::tasks::Tasks;

/// How often the files with the DNS servers of this host are read.
const RESOLVER_INTERVAL: Duration = Duration::from_secs(2);

/// How often host names are looked up again.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(60);

/// After the store could not be read.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long changes are collected before the records are read again. Hundreds of hosts can join within a minute.
const COALESCE: Duration = Duration::from_millis(200);

/// How long a replica collects changes. It can wait longer, because it does not send to other hosts.
const REPLICA_COALESCE: Duration = Duration::from_secs(2);

/// `host:port` of every other member, by Raft id.
pub(crate) type PeerAddresses = BTreeMap<u64, Vec<String>>;

/// Raft ids of removed members.
pub(crate) type RemovedMembers = BTreeSet<u64>;

/// This member.
#[derive(Clone, Debug)]
pub struct LocalMember {
    pub id: MemberId,
    /// The cluster id.
    pub cluster: String,
    pub addresses: OwnAddresses,
    /// The site of this host, or empty.
    pub site: String,
    /// The ports on which this node listens.
    pub ports: BTreeSet<u16>,
    /// Whether this host is restricted, and listens on no port.
    pub restricted: bool,
    pub data_dir: PathBuf,
}

/// The voters and learners, as Raft knows them. Empty until Raft has started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftGroup {
    pub members: BTreeSet<u64>,
    /// Whether this node is a replica and follows one of them. Then it connects to no other host.
    pub(crate) follows_member: bool,
}

/// Values calculated from the records, for other parts of the node. Clones share them.
#[derive(Clone, Default)]
pub struct PublishedPeers {
    /// Set by the member when it changes.
    pub group: watch::Sender<RaftGroup>,
    pub peers: watch::Sender<Peers>,
    /// Where the transport connects to.
    pub addresses: watch::Sender<PeerAddresses>,
    /// Set by the transport: addresses that are not in the records yet.
    pub(crate) learned: watch::Sender<PeerAddresses>,
    /// The other members in the site of this host.
    pub(crate) same_site: watch::Sender<BTreeSet<u64>>,
    /// Members whose connections the transport refuses.
    pub removed: watch::Sender<RemovedMembers>,
    /// Members whose requests the transport limits.
    pub(crate) restricted: watch::Sender<BTreeSet<u64>>,
    /// Set by the member while another member is missing. That one may have a new address, so the kernel does not apply the ClusterAccess.
    pub(crate) awaits_members: watch::Sender<bool>,
    /// The connections between members, which no policy may block.
    pub always_open: watch::Sender<AlwaysOpen>,
}

/// What a task publishes about the records.
pub struct PeerDirectory {
    pub published: PublishedPeers,
}

impl PeerDirectory {
    /// Starts with the records in the store, or with `peers.json` if there are none. Does not wait for a name server.
    pub fn start(local: LocalMember, reader: Reader, tasks: &mut Tasks) -> PeerDirectory {
        PeerDirectory::with_resolver(local, reader, name_lookup::system_resolver(), tasks)
    }

    fn with_resolver(
        local: LocalMember,
        reader: Reader,
        resolver: Resolver,
        tasks: &mut Tasks,
    ) -> PeerDirectory {
        let mut publisher = Publisher::new(local, resolver);
        let (revision, peers) = match publisher.records.read(&reader) {
            Ok((revision, peers)) if !peers.members.is_empty() => (revision, peers),
            _ => {
                let members = peers_file::load(&publisher.local.data_dir, &publisher.local.cluster);
                (Revision::ZERO, Peers { members, ..Peers::default() })
            }
        };
        publisher.publish(peers);
        let published = publisher.published.clone();
        tasks.spawn("peer directory", follow(publisher, reader, revision));
        PeerDirectory { published }
    }
}

struct Publisher {
    local: LocalMember,
    names: NameLookup,
    records: PeerRecords,
    published: PublishedPeers,
    /// The content of `peers.json`.
    saved: Vec<MemberAddresses>,
}

impl Publisher {
    fn new(local: LocalMember, resolver: Resolver) -> Publisher {
        Publisher {
            local,
            names: NameLookup::new(resolver),
            records: PeerRecords::default(),
            published: PublishedPeers::default(),
            saved: Vec::new(),
        }
    }

    /// Publishes what changed, and writes `peers.json`.
    fn publish(&mut self, peers: Peers) {
        let (local, published) = (&self.local, &self.published);
        let others = peers.trusted().filter(|peer| peer.id != local.id);
        send_if_changed(
            &published.addresses,
            others.map(|peer| (peer.id.0, peer.peer.clone())).collect_map(),
        );

        let is_near = |peer: &&MemberAddresses| {
            !local.site.is_empty() && peer.site == local.site && peer.id != local.id
        };
        let same_site = peers.trusted().filter(is_near).map(|peer| peer.id.0).collect();
        send_if_changed(&published.same_site, same_site);

        send_if_changed(&published.removed, peers.removed.iter().map(|id| id.0).collect());
        send_if_changed(&published.restricted, peers.restricted.iter().map(|id| id.0).collect());
        send_if_changed(&published.peers, peers);
        self.use_group();
    }

    /// Updates what depends on the Raft group.
    fn use_group(&mut self) {
        let addresses = self.all_addresses();
        self.names.set_names(addresses.filter(|address| address.parse::<SocketAddr>().is_err()).collect());
        self.save();
        self.publish_always_open();
    }

    /// Writes the addresses of the Raft group to `peers.json`, if they have changed.
    fn save(&mut self) {
        let (peers, group) = (self.published.peers.borrow(), self.published.group.borrow());
        let is_saved = |peer: &&MemberAddresses| {
            // Until Raft has started, the group is unknown, and each unrestricted member may be in it.
            let may_be_in_group = group.members.is_empty() && !peers.restricted.contains(&peer.id);
            may_be_in_group || group.members.contains(&peer.id.0) || peer.id == self.local.id
        };
        let members: Vec<MemberAddresses> = peers.members.iter().filter(is_saved).cloned().collect();
        drop((peers, group));

        if members == self.saved || members.is_empty() {
            return;
        }
        match peers_file::save(&self.local.data_dir, &self.local.cluster, &members) {
            Ok(()) => self.saved = members,
            Err(error) => tracing::warn!("{error}"),
        }
    }

    /// How long changes are collected.
    fn coalesce(&self) -> Duration {
        if self.published.group.borrow().follows_member { REPLICA_COALESCE } else { COALESCE }
    }

    /// Publishes the connections again if the DNS servers of this host have changed.
    fn follow_resolvers(&self) {
        if resolvers::read() != self.published.always_open.borrow().resolvers {
            self.publish_always_open();
        }
    }

    /// Publishes the connections that no policy may close: those of the members, and those to the DNS servers.
    fn publish_always_open(&self) {
        let addresses = self.all_addresses().filter_map(|address| address.parse().ok());
        let addresses = addresses.chain(self.names.addresses()).collect();
        let mut always_open = AlwaysOpen::for_node(self.local.ports.clone(), addresses);
        always_open.advertised = self.local.addresses.advertised(&self.names.addresses().collect());
        always_open.node_sockets = true;
        always_open.resolvers = resolvers::read();
        always_open.awaits_members = *self.published.awaits_members.borrow();

        let (peers, group) = (self.published.peers.borrow(), self.published.group.borrow());
        let used = peers.seen.iter().filter(|(id, _)| !group.follows_member || group.members.contains(&id.0));
        Arc::make_mut(&mut always_open.sources).extend(used.flat_map(|(_, seen)| seen));
        send_if_changed(&self.published.always_open, always_open);
    }

    /// The addresses to which this node may have to connect: those in the records, and those of this member, which may have no
    /// record yet. A replica that follows a member needs only the Raft group.
    fn all_addresses(&self) -> impl Iterator<Item = String> + use<> {
        let (peers, group) = (self.published.peers.borrow(), self.published.group.borrow());
        let is_used = |peer: &&MemberAddresses| !group.follows_member || group.members.contains(&peer.id.0);
        let members = peers.trusted().filter(is_used);
        let mut members: Vec<String> =
            members.flat_map(|peer| peer.peer.iter().chain(&peer.api)).cloned().collect();

        let learned = self.published.learned.borrow();
        for (id, addresses) in learned.iter() {
            let id = MemberId(*id);
            let is_trusted = !peers.removed.contains(&id) && !peers.restricted.contains(&id);
            if is_trusted {
                members.extend(addresses.iter().cloned());
            }
        }

        let own = &self.local.addresses;
        if !self.local.restricted {
            members.extend(own.peer().borrow().iter().cloned().chain(own.api()));
        }
        members.into_iter()
    }
}

/// Waits for more changes after the first ones, so that many of them cause only one update.
///
/// A new feature level, the removal of a member, and the start or end of its restriction end the wait, because the transport enforces them.
async fn collect_changes(watcher: &mut Watcher, first: &[Arc<Event>], time_limit: Duration) {
    let is_urgent = |event: &Arc<Event>| {
        let is_restricted = |record: &Record| {
            records::decode::<MemberRecord>(&record.value).is_ok_and(|member| member.restricted)
        };
        let changes_restriction = || match (&event.before, &event.after) {
            (Some(before), Some(after)) => is_restricted(after) != is_restricted(before),
            _ => false,
        };
        event.key == Key::from(records::FEATURE_LEVEL)
            || event.key.starts_with(&Key::from(records::REMOVED))
            || (event.key.starts_with(&Key::from(records::MEMBERS)) && changes_restriction())
    };

    let urgent_change = async {
        let mut found = first.iter().any(is_urgent);
        while !found {
            // The caller handles the end of the watch.
            found = watcher.next().await.map_or(true, |events| events.iter().any(is_urgent));
        }
    };
    // The time limit is the normal end.
    let _ = tokio::time::timeout(time_limit, urgent_change).await;
}

/// Publishes again after each change of the records, the Raft group or a name's addresses. Runs until it is aborted.
async fn follow(mut publisher: Publisher, reader: Reader, mut revision: Revision) {
    let mut refresh = tokio::time::interval(LOOKUP_INTERVAL);
    refresh.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    refresh.reset();
    let mut group = publisher.published.group.subscribe();
    // Raft may have set it before this task began.
    group.mark_changed();
    let mut resolver_check = tokio::time::interval(RESOLVER_INTERVAL);
    resolver_check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut learned = publisher.published.learned.subscribe();
    let mut awaits_members = publisher.published.awaits_members.subscribe();
    loop {
        // The inner loop handles all that needs no new read of the records. It ends when the records must be read again.
        if let Ok(mut watcher) = reader.watch(&Key::from(records::PREFIX), revision) {
            loop {
                tokio::select! {
                    events = watcher.next() => {
                        match events {
                            Ok(events) if !events.iter().any(|event| concerns_peers(&event.key)) => continue,
                            Ok(events) => collect_changes(&mut watcher, &events, publisher.coalesce()).await,
                            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
                        }
                        break;
                    }
                    _ = refresh.tick() => publisher.names.refresh(),
                    _ = resolver_check.tick() => publisher.follow_resolvers(),
                    Ok(()) = group.changed() => publisher.use_group(),
                    Ok(()) = learned.changed() => publisher.use_group(),
                    Ok(()) = awaits_members.changed() => publisher.publish_always_open(),
                    changed = publisher.names.next_change() => if changed { publisher.publish_always_open() },
                }
            }
        }

        match publisher.records.read(&reader) {
            Ok((at, peers)) => {
                revision = at;
                // An empty store has fewer members than `peers.json`.
                if !peers.members.is_empty() {
                    publisher.publish(peers);
                }
            }
            Err(error) => {
                tracing::debug!("cannot read the members' records: {error}");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Returns whether the value was new.
pub(crate) fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) -> bool {
    sender.send_if_modified(|current| {
        let changed = *current != value;
        if changed {
            *current = value;
        }
        changed
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use appliance_storage::{Author, Command, Op, Store, StoreOptions};
    use time::OffsetDateTime;

    use super::name_lookup::tests::{Zone, resolver};
    use super::*;
    use crate::peers::peers_file::tests::peers;

    fn local(data_dir: &Path) -> LocalMember {
        LocalMember {
            restricted: false,
            id: MemberId(1),
            cluster: "c0ffee".to_owned(),
            addresses: OwnAddresses::new(vec!["10.0.0.1".parse().expect("host")], 6443, 2380),
            site: String::new(),
            ports: [6443, 2380].into(),
            data_dir: data_dir.to_owned(),
        }
    }

    #[test]
    fn hosts_that_may_return_after_a_recovery_are_known_sources() {
        let absent = |id, restricted| {
            let host = MemberRecord::new(MemberId(id), "n", OffsetDateTime::now_utc());
            let host = MemberRecord {
                restricted,
                peer: vec![format!("10.0.0.{id}:2380")],
                seen: vec![[192, 0, 2, 1].into()],
                ..host
            };
            (records::absent_key(host.id), records::encode(&host).expect("encodes"))
        };
        let directory = tempfile::tempdir().expect("tempdir");
        let mut store =
            Store::open(directory.path(), StoreOptions { ballast_bytes: 0, ..StoreOptions::default() })
                .expect("opens");
        let then = [absent(2, false), absent(3, true)].map(|(key, value)| Op::Put { key, value }).into();
        let command =
            Command::Txn { author: Author::default(), compare: Vec::new(), then, otherwise: Vec::new() };
        store.apply(&[(1, Some(command))]).expect("applied");
        let (_, peers) = PeerRecords::default().read(&store.reader()).expect("read");
        assert_eq!(
            format!("{:?}", Vec::from_iter(peers.seen.values())),
            "[[10.0.0.2, 192.0.2.1], [192.0.2.1]]"
        );
        assert!(peers.members.is_empty());
    }

    #[tokio::test]
    async fn connections_between_members_are_protected() {
        let directory = tempfile::tempdir().expect("tempdir");
        let mut publisher = Publisher::new(local(directory.path()), name_lookup::system_resolver());
        publisher.publish(Peers { members: peers().to_vec(), ..Peers::default() });
        while !publisher.names.next_change().await {}
        publisher.publish_always_open();
        let always_open = publisher.published.always_open.borrow().clone();
        assert_eq!(always_open.inbound, BTreeSet::from([2380, 6443]));
        let has = |address: &str| always_open.outbound.contains(&address.parse().expect("address"));
        assert!(has("10.0.0.1:2380") && has("10.0.0.1:6443") && has("[fd00::2]:2380"), "{always_open:?}");
        let port = |port| has(&format!("127.0.0.1:{port}")) || has(&format!("[::1]:{port}"));
        assert!(port(2380) || port(6443), "names are looked up: {always_open:?}");
    }

    #[tokio::test]
    async fn replica_looks_up_the_names_of_new_members_of_the_raft_group() {
        let directory = tempfile::tempdir().expect("tempdir");
        let address = "10.0.0.4:2380".parse().expect("address");
        let zone = Zone::default();
        zone.lock().expect("zone").insert("n4.example:2380".to_owned(), Ok(vec![address]));
        let mut publisher = Publisher::new(local(directory.path()), resolver(&zone));
        let group = |members| RaftGroup { members, follows_member: true };
        publisher.published.group.send_replace(group([2].into()));
        let (peer, api) = (vec!["n4.example:2380".to_owned()], Vec::new());
        let new = MemberAddresses { id: MemberId(4), name: "n4".to_owned(), peer, api, site: String::new() };
        publisher.publish(Peers { members: vec![new], ..Peers::default() });
        publisher.published.group.send_replace(group([2, 4].into()));
        publisher.use_group();
        assert!(publisher.names.next_change().await);
        publisher.publish_always_open();
        assert!(publisher.published.always_open.borrow().outbound.contains(&address));
    }

    #[tokio::test]
    async fn name_server_that_does_not_answer_delays_neither_the_start_nor_new_members() {
        let folder = tempfile::tempdir().expect("tempdir");
        peers_file::save(folder.path(), "c0ffee", &peers()).expect("saved");
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(&folder.path().join("store"), options).expect("opened");

        let mut tasks = Tasks::default();
        let directory = PeerDirectory::with_resolver(
            local(folder.path()),
            store.reader(),
            resolver(&Zone::default()),
            &mut tasks,
        );
        let addresses = directory.published.addresses.borrow().clone();
        assert_eq!(addresses.keys().copied().collect::<Vec<_>>(), [2, 3], "all other members");
        assert_eq!(addresses[&2], ["[fd00::2]:2380"]);
        let outbound = directory.published.always_open.borrow().outbound.clone();
        assert!(outbound.contains(&"[fd00::2]:2380".parse().expect("address")), "{outbound:?}");

        let mut record = MemberRecord::new(MemberId(4), "n4", OffsetDateTime::UNIX_EPOCH);
        record.peer = vec!["n4.example:2380".to_owned()];
        let value = records::encode(&record).expect("encoded");
        put(&mut store, records::member_key(MemberId(4)), value);
        put(&mut store, records::removed_key(MemberId(2)), b"{}".to_vec());
        directory
            .published
            .addresses
            .subscribe()
            .wait_for(|addresses| addresses.contains_key(&4))
            .await
            .expect("new member");
        directory
            .published
            .removed
            .subscribe()
            .wait_for(|removed| removed.contains(&2))
            .await
            .expect("removed member");
    }

    #[tokio::test(start_paused = true)]
    async fn reports_of_hosts_do_not_cause_a_list_of_all_members() {
        let folder = tempfile::tempdir().expect("tempdir");
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(&folder.path().join("store"), options).expect("opened");
        let member = |id| {
            let record = MemberRecord::new(MemberId(id), "n", OffsetDateTime::UNIX_EPOCH);
            (records::member_key(record.id), records::encode(&record).expect("encoded"))
        };
        let (key, value) = member(2);
        put(&mut store, key, value);
        let mut tasks = Tasks::default();
        let directory = PeerDirectory::start(local(folder.path()), store.reader(), &mut tasks);
        // Each list of the records replaces this value.
        directory.published.peers.send_replace(Peers::default());

        let report = (records::network_key("n"), b"{}".to_vec());
        for ((key, value), listed) in [(report, 0), (member(3), 2)] {
            put(&mut store, key, value);
            tokio::time::sleep(2 * COALESCE).await;
            assert_eq!(directory.published.peers.borrow().members.len(), listed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn start_and_end_of_a_restriction_are_published_at_once() {
        let folder = tempfile::tempdir().expect("tempdir");
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(&folder.path().join("store"), options).expect("opened");
        let member = MemberRecord::new(MemberId(2), "n", OffsetDateTime::UNIX_EPOCH);
        let key = records::member_key(member.id);
        put(&mut store, key.clone(), records::encode(&member).expect("encoded"));

        let mut tasks = Tasks::default();
        let directory = PeerDirectory::start(local(folder.path()), store.reader(), &mut tasks);
        for restricted in [true, false] {
            let changed = MemberRecord { restricted, ..member.clone() };
            put(&mut store, key.clone(), records::encode(&changed).expect("encoded"));

            tokio::time::sleep(COALESCE / 2).await;
            assert_eq!(directory.published.restricted.borrow().contains(&2), restricted);
        }
    }

    fn put(store: &mut Store, key: Key, value: Vec<u8>) {
        let index = store.applied_index() + 1;
        let author =
            Author { name: "a".into(), source: String::new(), reason: String::new(), time: 0, request: None };
        let then = vec![Op::Put { key, value }];
        let command = Command::Txn { author, compare: vec![], then, otherwise: vec![] };
        store.apply(&[(index, Some(command))]).expect("applied");
    }
}
