//! Servers, the sites of their devices, and the programs between them.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::sync::Arc;

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::CommandOutput;
use appliance_tests::eventually::eventually_true;
use appliance_tests::netns::{Host, Namespace};
use appliance_tests::node::Node;
use appliance_tests::packets::open;
use appliance_tests::prerequisites::tool;
use appliance_tests::process::KillOnDrop;
use tempfile::NamedTempFile;

/// The address of the device at each site.
const PRIVATE: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 10);

pub(super) const PASSWORD: &str = "s3cret-word";

/// A device behind a NAT router.
pub(super) struct Site {
    pub(super) node: Node,
    pub(super) device: Host,
    pub(super) router: Host,
}

impl Site {
    /// The router forwards new connections only to these TCP ports.
    pub(super) fn new(cluster: &Cluster, number: u8, ports: &str) -> Site {
        let (router, namespace) = (cluster.network.host(100 + number), Namespace::new("device"));
        router.namespace.ip(&[
            "link",
            "add",
            "lan",
            "up",
            "type",
            "veth",
            "peer",
            "name",
            "eth0",
            "netns",
            namespace.name(),
        ]);
        let rules = format!(
            "ip addr add 192.168.1.1/24 dev lan; echo 1 >/proc/sys/net/ipv4/ip_forward; nft 'add table router
            add chain router nat {{ type nat hook postrouting priority 100; oifname eth0 masquerade; }}
            add chain router filter {{ type filter hook forward priority 0; policy drop; ct state established accept; }}
            add rule router filter iifname lan tcp dport {{ {ports} }} accept'"
        );
        assert_eq!(router.namespace.shell(&rules), "");
        let routes = format!(
            "ip link set eth0 up; ip addr add {PRIVATE}/24 dev eth0; ip route add default via 192.168.1.1"
        );
        assert_eq!(namespace.shell(&routes), "");
        let device = Host { namespace: Arc::new(namespace), ipv4: PRIVATE, ipv6: router.ipv6 };
        Site { node: Node::start(&device, &format!("shop{number}")), device, router }
    }

    /// Joins as a protected and restricted host.
    pub(super) fn join(&self, cluster: &Cluster, arguments: &str) -> CommandOutput {
        let token = cluster.token(0, &["--restricted", "--label", "role=shop"]);
        ctl(&self.node, &format!("join {arguments} --token {token}"))
    }
}

pub(super) fn servers(count: usize) -> Cluster {
    let cluster = Cluster::form_with(count, Options { enforce: true, ..Options::default() });
    cluster.wait_feature_level(11);
    cluster
}

pub(super) fn ctl(node: &Node, line: &str) -> CommandOutput {
    node.ctl_on_host(&line.split(' ').collect::<Vec<_>>())
}

pub(super) fn wait_prints(cluster: &Cluster, node: &Node, line: &str, text: &str) {
    cluster.eventually(text, || ctl(node, line), |output| output.out.contains(text));
}

/// haproxy on port 443 for all servers.
pub(super) fn balancer(host: &Host, cluster: &Cluster, idle_timeout: &str, bind_options: &str) -> KillOnDrop {
    let mut config = format!(
        "global\n maxconn 100\nlisten appliance\n mode tcp\n bind :443 {bind_options}\n option redispatch\n timeout connect 2s\n \
         timeout client {idle_timeout}\n timeout server {idle_timeout}\n"
    );
    for (number, server) in cluster.hosts.iter().enumerate() {
        config += &format!(" server h{number} {}:6443 check\n", server.ipv4);
    }
    start(host, "usr/sbin/haproxy", ["-db", "-f"], &config, 443)
}

/// haproxy on port 443, which passes only the connections with this server name to the first server.
pub(super) fn balancer_for_name(host: &Host, cluster: &Cluster, name: &str) -> KillOnDrop {
    let config = format!(
        "global\n maxconn 100\nlisten shared\n mode tcp\n bind :443\n timeout connect 2s\n timeout client 5m\n timeout server 5m\n \
         tcp-request inspect-delay 5s\n tcp-request content accept if {{ req.ssl_sni -i {name} }}\n tcp-request content reject\n \
         server h1 {}:6443\n",
        cluster.hosts[0].ipv4
    );
    start(host, "usr/sbin/haproxy", ["-db", "-f"], &config, 443)
}

/// tinyproxy on port 3128.
pub(super) fn proxy(host: &Host) -> KillOnDrop {
    let config =
        format!("Port 3128\nTimeout 600\nMaxClients 50\nConnectPort 443\nBasicAuth shop {PASSWORD}\n");
    start(host, "usr/bin/tinyproxy", ["-d", "-c"], &config, 3128)
}

fn start(host: &Host, program: &str, flags: [&str; 2], config: &str, port: u16) -> KillOnDrop {
    let file = NamedTempFile::new().expect("a file");
    fs::write(&file, config).expect("write the configuration");
    let mut command = host.namespace.command(&tool(program).display().to_string());
    let process =
        KillOnDrop(command.args(flags).arg(file.path()).stdout(Stdio::null()).spawn().expect("start"));
    eventually_true(program, || open(&host.namespace, host.ipv4.into(), port).is_ok());
    process
}
