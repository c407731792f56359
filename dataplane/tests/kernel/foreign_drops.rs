//! Tests that the reconciler finds the rules of other tables that drop first packets.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use appliance_dataplane::Options;
use appliance_dataplane::foreign_drops::{Fate, FirstPacket, OtherRules};
use appliance_dataplane::nft::HookPoint;
use appliance_resources::host::other_firewalls::ForeignDrop;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::netns::{Namespace, eventually, inside};
use crate::reconciler::{POLICY, Running};

/// A reconciler that observes other tables.
struct Observed {
    running: Running,
    packets: mpsc::Receiver<FirstPacket>,
    queries: watch::Sender<()>,
}

impl Observed {
    async fn start() -> Observed {
        let (sender, packets) = mpsc::channel(4_096);
        let (queries, drop_queries) = watch::channel(());
        let mut running = Running::start_with(Options {
            first_packets: Some(sender),
            drop_queries,
            ..Options::new("here")
        });
        running.enforce(POLICY).await;
        Observed { running, packets, queries }
    }

    /// Calls `noise` and sends to all servers, until a packet to each of them is reported.
    async fn attempts<const COUNT: usize>(
        &mut self,
        servers: [&str; COUNT],
        mut noise: impl FnMut(),
    ) -> [FirstPacket; COUNT] {
        let servers = servers.map(|server| server.parse::<SocketAddr>().unwrap());
        let mut found = [const { None }; COUNT];
        let mut order = servers;

        eventually(async || {
            noise();

            // One client has a share of the traces, which the first packets of each round would use up.
            order.rotate_left(1);
            order.into_iter().for_each(|server| send("[::]:0", server));
            while let Ok(packet) = self.packets.try_recv() {
                if let Some(position) = servers.iter().position(|server| *server == packet.flow.destination) {
                    found[position] = Some(packet);
                }
            }
            if found.iter().all(Option::is_some) { Ok(()) } else { Err(found.clone()) }
        })
        .await;
        found.map(Option::unwrap)
    }
}

fn send(client: &str, server: SocketAddr) {
    // A drop in the output hook is an error.
    let _ = UdpSocket::bind(client).unwrap().send_to(b"x", server);
}

fn cause(packet: &FirstPacket) -> (&ForeignDrop, bool) {
    match &packet.fate {
        Fate::Dropped { by, is_ban } => (by, *is_ban),
        Fate::Passed => panic!("{packet:?}"),
    }
}

fn has_chains(namespace: &Namespace) -> bool {
    namespace.nft("list table inet appliance").contains("watch/")
}

#[test]
fn later_table_is_found_in_each_hook_and_the_chains_go_with_it() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let mut observed = Observed::start().await;
            assert!(!has_chains(namespace));
            namespace.nft(
                r#"table inet guard {
                    chain early { type filter hook prerouting priority -450; udp dport 1 drop comment "no one"; }
                    chain bans { drop; }
                    chain in { type filter hook input priority 200; policy drop; ip saddr 127.0.0.1 udp dport 2 jump bans; udp dport 6 accept; }
                    chain out { type filter hook output priority -20; ip6 saddr != ::2 udp dport 3 limit rate 1000/second reject; }
                    chain late { type filter hook postrouting priority 0; udp dport vmap { 4 : drop }; }
                    chain moves { type nat hook output priority -100; udp dport 7 redirect to :4; }
                }"#,
            );

            let servers = ["[::1]:1", "127.0.0.1:2", "[::1]:3", "127.0.0.1:4", "[::1]:5", "[::1]:7", "127.0.0.1:6"];
            let [dropped @ .., passed] = observed.attempts(servers, || {}).await;
            let causes = dropped.each_ref().map(cause);
            assert_eq!(causes.map(|(by, _)| &by.chain[..]), ["early", "bans", "out", "late", "in", "late"]);
            assert_eq!(causes.map(|(_, is_ban)| is_ban), [false, true, false, false, false, false]);
            assert_eq!((&causes[0].0.comment[..], causes[4].0.handle), ("no one", None));
            assert_eq!(dropped[5].translated.unwrap().destination.port(), 4);
            assert_eq!((passed.fate, passed.hook), (Fate::Passed, HookPoint::Input));

            let rules = OtherRules::open().unwrap();
            assert!(causes.iter().all(|(by, _)| rules.exists(by).unwrap()));
            namespace.nft("flush table inet guard; add chain inet guard in { policy accept; }");
            assert!(causes.iter().all(|(by, _)| !rules.exists(by).unwrap()));

            eventually(async || if has_chains(namespace) { Err("chains") } else { Ok(()) }).await;
            assert_eq!(observed.running.report.borrow().drift, Default::default());
        });
    });
}

#[test]
fn scan_from_many_sources_hides_neither_a_named_port_nor_a_repeated_attempt() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            namespace.run("ip link add veth0 type veth peer name veth1");
            namespace.nft(
                "table ip guard { chain in { type filter hook input priority 0; ip saddr 127.0.0.0/9 meta l4proto udp drop; }; }",
            );
            let mut observed = Observed::start().await;

            let mut ports = (1_000..u16::MAX).cycle();
            let scan = || {
                for port in ports.by_ref().take(20) {
                    send(&format!("127.0.1.{}:0", port % 250), ([127, 0, 0, 1], port).into());
                }
            };
            for packet in observed.attempts(["127.0.0.1:443", "127.0.0.1:7"], scan).await {
                let (by, is_ban) = cause(&packet);
                assert_eq!((&by.table[..], is_ban), ("ip guard", false));
            }
        });
    });
}

/// With the module br_netfilter, a packet meets the hook in its bridge, before the IP statistics count it.
fn check_drop_at_a_bridge(hook: &'static str, setting: &'static str, server: &'static str) {
    inside(move |namespace, runtime| {
        runtime.block_on(async {
            let guest = Namespace::new();
            namespace.run("ip link add br0 up type bridge mcast_snooping 0");
            namespace.run(&format!("ip link add port0 up master br0 type veth peer eth0 netns {}", guest.name));
            namespace.run("ip link add port1 up master br0 type veth peer other");
            namespace.run("ip link set other up");

            // Any packet for the host itself would change the statistics, and so start the search.
            for link in ["br0", "other"] {
                namespace.run(&format!("sysctl -qw net.ipv6.conf.{link}.disable_ipv6=1"));
            }
            guest.run("ip link set eth0 addrgenmode none up");
            guest.run("ip address add 192.0.2.1/24 dev eth0");
            guest.run("ip address add 2001:db8::1/64 dev eth0 nodad");

            let address = server.parse::<SocketAddr>().unwrap();
            guest.run(&format!("ip neighbour add {} lladdr 02:00:00:00:00:09 dev eth0", address.ip()));

            // A test cannot load the module. Without it, these packets meet no hook.
            if !Path::new("/proc/sys/net/bridge").exists() {
                return eprintln!("skipped: the kernel has not loaded br_netfilter");
            }
            for name in ["iptables", "ip6tables"] {
                namespace.run(&format!("sysctl -qw net.bridge.bridge-nf-call-{name}={}", u8::from(name == setting)));
            }

            let mut observed = Observed::start().await;
            namespace.nft(&format!(
                "table inet guard {{ chain bridged {{ type filter hook {hook} priority -300; udp dport 9 drop; }}; }}"
            ));

            let send_from_guest = || {
                guest.enter();
                send("[::]:0", address);
                namespace.enter();
            };
            let [packet] = observed.attempts([server], send_from_guest).await;
            assert_eq!(cause(&packet).0.chain, "bridged");
        });
    });
}

#[test]
fn drop_at_a_bridge_is_found_before_routing() {
    check_drop_at_a_bridge("prerouting", "iptables", "192.0.2.9:9");
}

#[test]
fn drop_between_the_ports_of_a_bridge_is_found_over_ipv6() {
    check_drop_at_a_bridge("forward", "ip6tables", "[2001:db8::9]:9");
}

/// Bans as fail2ban writes them with nft and with iptables, a ban behind a jump, and at port 4 a rule that is no ban.
const BANS: &str = "
    table inet f2b-table {
        set banned { type ipv4_addr; elements = { 127.0.0.1 }; }
        chain f2b-chain { type filter hook input priority -1; udp dport 1 ip saddr @banned reject; }
    }
    table ip6 filter {
        chain f2b-sshd { drop; }
        chain refuse { reject; }
        chain INPUT {
            type filter hook input priority 0; udp dport 2 jump f2b-sshd; ip6 saddr ::1 udp dport 3 jump refuse; udp dport 4 counter drop;
        }
    }";
const BANNED: [&str; 3] = ["127.0.0.1:1", "[::1]:2", "[::1]:3"];

/// Checks that constant bans lose their chains, and that `wake` keeps them for longer than a look at bans takes.
fn check_pause_for_bans(wake: impl Fn(&Observed) + Send) {
    inside(move |namespace, runtime| {
        runtime.block_on(async {
            namespace.nft(BANS);
            let mut observed = Observed::start().await;
            let ban = || BANNED.into_iter().for_each(|server| send("[::]:0", server.parse().unwrap()));
            let wait_for_chains = async |expected: bool, work: &dyn Fn()| {
                eventually(async || {
                    work();
                    if has_chains(namespace) == expected { Ok(()) } else { Err("other chains") }
                })
                .await;
            };

            assert!(observed.attempts(BANNED, || {}).await.iter().all(|packet| cause(packet).1));
            wait_for_chains(false, &ban).await;

            let both = || {
                ban();
                wake(&observed);
            };
            wait_for_chains(true, &both).await;
            for _ in 0..24 {
                sleep(Duration::from_millis(500)).await;
                both();
                assert!(has_chains(namespace));
            }
        });
    });
}

#[test]
fn constant_bans_have_no_chains_until_another_rule_drops() {
    check_pause_for_bans(|_| send("[::]:0", "[::1]:4".parse().unwrap()));
}

#[test]
fn constant_bans_have_no_chains_until_a_user_asks() {
    check_pause_for_bans(|observed| observed.queries.send_replace(()));
}
