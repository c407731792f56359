//! Hosts in network namespaces. A LAN is a bridge in its own namespace, and a host is a namespace with the interface
//! `eth0`.
//!
//! The names of the namespaces contain the process id and a counter, so that tests can run in parallel. Namespaces are
//! deleted on drop.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::node_timing;

static NEXT: AtomicU32 = AtomicU32::new(0);

/// The namespace from which the tests create all others, so that each gets a small table of TCP connections. By default, all
/// namespaces share one large table, and the kernel searches it whenever a node reads `/proc/net/tcp`.
static PARENT: LazyLock<File> = LazyLock::new(|| {
    let parent = Namespace::add("parent");

    // Linux has this setting since 6.1.
    parent.set_if_present("ipv4/tcp_child_ehash_entries", "1024");
    parent.open()
});

/// A network segment with the ranges 172.17.0.0/16 and fd17::/64.
pub struct Lan {
    bridge: Namespace,
}

/// A host: a namespace with the interfaces `lo` and `eth0`.
pub struct Host {
    /// The namespace, shared with the processes in it.
    pub namespace: Arc<Namespace>,
    /// The IPv4 address of `eth0`.
    pub ipv4: Ipv4Addr,
    /// The IPv6 address of `eth0`.
    pub ipv6: Ipv6Addr,
}

/// A network namespace. It is deleted on drop, with all its interfaces.
pub struct Namespace {
    name: String,
}

impl Lan {
    /// A segment without hosts.
    ///
    /// # Panics
    /// If the namespace cannot be created, because the tests do not run as root.
    #[must_use]
    pub fn new() -> Lan {
        let bridge = Namespace::new("lan");
        bridge.ip(&["link", "add", "br0", "up", "type", "bridge", "mcast_snooping", "0"]);

        // A switch filters nothing. The files exist only if the kernel module `br_netfilter` is loaded.
        for filter in ["arptables", "iptables", "ip6tables"] {
            bridge.set_if_present(&format!("bridge/bridge-nf-call-{filter}"), "0");
        }
        Lan { bridge }
    }

    /// Adds a host. Its addresses end with `number` (2 to 65,534). The kernel allows about 1,000 hosts.
    ///
    /// # Panics
    /// If the namespace or the link cannot be created.
    #[must_use]
    pub fn host(&self, number: u16) -> Host {
        let namespace = Namespace::new("host");
        self.plug(&namespace, "eth0", number);
        let host = Host { namespace: Arc::new(namespace), ipv4: ipv4(number), ipv6: ipv6(number) };
        host.add_address("eth0", IpAddr::V4(host.ipv4));
        host.add_address("eth0", IpAddr::V6(host.ipv6));
        host
    }

    /// Connects a namespace to this segment, with a new interface that has no addresses. `port` is part of the name of
    /// the other end.
    ///
    /// # Panics
    /// If the link cannot be created.
    pub fn plug(&self, namespace: &Namespace, interface: &str, port: u16) {
        let far = format!("p{port}{interface}");
        let peer =
            ["link", "add", &far, "type", "veth", "peer", "name", interface, "netns", namespace.name()];
        self.bridge.ip(&peer);
        self.bridge.ip(&["link", "set", &far, "master", "br0", "up"]);
        namespace.ip(&["link", "set", interface, "up"]);
    }
}

impl Default for Lan {
    fn default() -> Lan {
        Lan::new()
    }
}

impl Host {
    /// Adds an address with prefix length /16 or /64 to an interface.
    ///
    /// # Panics
    /// If the kernel refuses it.
    pub fn add_address(&self, interface: &str, address: IpAddr) {
        let text = with_prefix(address);
        match address {
            IpAddr::V4(_) => self.namespace.ip(&["addr", "add", &text, "dev", interface]),
            // Without `nodad`, the address cannot be used for one or two seconds.
            IpAddr::V6(_) => self.namespace.ip(&["addr", "add", &text, "dev", interface, "nodad"]),
        }
    }

    /// Removes an address.
    ///
    /// # Panics
    /// If the address does not exist.
    pub fn remove_address(&self, interface: &str, address: IpAddr) {
        self.namespace.ip(&["addr", "del", &with_prefix(address), "dev", interface]);
    }
}

impl Namespace {
    /// Creates a namespace with `lo`. `role` is part of its name.
    ///
    /// # Panics
    /// If `ip netns add` fails.
    #[must_use]
    pub fn new(role: &str) -> Namespace {
        let namespace = if node_timing::is_as_in_production() {
            Namespace::add(role)
        } else {
            inside(&PARENT, || Namespace::add(role))
        };
        namespace.ip(&["link", "set", "lo", "up"]);

        // Otherwise each interface answers ARP requests for all addresses of the host, and packets may arrive at the
        // wrong one.
        namespace.set_if_present("ipv4/conf/all/arp_ignore", "1");
        // There are no routers. Every other host would receive the search for one.
        namespace.set_if_present("ipv6/conf/default/router_solicitations", "0");
        // Until the search for duplicates of its link-local address has ended, a router finds no neighbours.
        namespace.set_if_present("ipv6/conf/default/accept_dad", "0");
        namespace
    }

    fn add(role: &str) -> Namespace {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("appl-{}-{number}-{role}", std::process::id());

        run(Command::new("ip").args(["netns", "add", &name]));
        Namespace { name }
    }

    /// The name of the namespace.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Runs `ip` in the namespace.
    ///
    /// # Panics
    /// If `ip` fails. The message has its output.
    pub fn ip(&self, arguments: &[&str]) {
        // `ip -n` would create a mount namespace for each command.
        self.inside(|| run(Command::new("ip").args(arguments)));
    }

    /// A command that runs in the namespace.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name, program]);
        command
    }

    /// Runs a shell command in the namespace, and returns its output.
    ///
    /// # Panics
    /// If the shell cannot be started.
    #[must_use]
    pub fn shell(&self, line: &str) -> String {
        let output = self.command("sh").args(["-c", line]).output().expect("start sh");
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
    }

    /// Calls `f` on a thread in this namespace. Sockets that it opens stay in the namespace.
    ///
    /// # Panics
    /// If the namespace does not exist, or `f` panics.
    pub fn inside<T: Send>(&self, f: impl FnOnce() -> T + Send) -> T {
        inside(&self.open(), f)
    }

    /// Writes a setting below `/proc/sys/net`, unless this kernel lacks it.
    fn set_if_present(&self, setting: &str, value: &str) {
        if let Err(error) = self.inside(|| fs::write(format!("/proc/sys/net/{setting}"), value)) {
            assert_eq!(error.kind(), ErrorKind::NotFound, "cannot write {setting}: {error}");
        }
    }

    fn open(&self) -> File {
        File::open(format!("/run/netns/{}", self.name)).expect("open the namespace")
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "del", &self.name]).output();
    }
}

fn inside<T: Send>(namespace: &File, f: impl FnOnce() -> T + Send) -> T {
    let enter_and_call = || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
            .expect("enter the namespace");
        f()
    };

    thread::scope(|scope| scope.spawn(enter_and_call).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

pub(crate) fn ipv4(number: u16) -> Ipv4Addr {
    let [high, low] = number.to_be_bytes();
    Ipv4Addr::new(172, 17, high, low)
}

pub(crate) fn ipv6(number: u16) -> Ipv6Addr {
    Ipv6Addr::new(0xfd17, 0, 0, 0, 0, 0, 0, number)
}

fn with_prefix(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{address}/16"),
        IpAddr::V6(address) => format!("{address}/64"),
    }
}

fn run(command: &mut Command) -> Output {
    let output = command.output().unwrap_or_else(|error| panic!("start {command:?}: {error}"));
    assert!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    output
}
