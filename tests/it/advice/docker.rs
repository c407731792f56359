//! The rules of Docker for the containers of a [`Site`], for both IP versions.
//!
//! `web` publishes its port 80 as 5432 and 8000. `br-mail` has `icc=false`, and `br-inner` is an internal network with that option. The
//! host is also a member of a Swarm with an encrypted overlay network.

use super::site::Site;

#[derive(Clone, Copy, Debug)]
pub(super) enum Docker {
    V26,
    V28,
    V29,
    /// This backend sets no policy, and has no chain DOCKER-USER.
    V29WithNftables,
}

const FOR_EACH_IP_VERSION: &str = "
    sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
    web=10.4.0.2 target=10.4.0.2 mail=10.5.0.2 web_net=10.4.0.0/24 mail_net=10.5.0.0/24 inner_net=10.6.0.0/24
    load iptables ip
    web=fd04::2 target=[fd04::2] mail=fd05::2 web_net=fd04::/64 mail_net=fd05::/64 inner_net=fd06::/64
    load ip6tables ip6";

const COMMON: &str = r#"*nat
:DOCKER -
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A POSTROUTING -s $web_net ! -o docker0 -j MASQUERADE
-A POSTROUTING -s $mail_net ! -o br-mail -j MASQUERADE
-A POSTROUTING -s $web -d $web -p tcp --dport 80 -j MASQUERADE
-A DOCKER ! -i docker0 -p tcp --dport 5432 -j DNAT --to-destination $target:80
-A DOCKER ! -i docker0 -p tcp --dport 8000 -j DNAT --to-destination $target:80
COMMIT
*filter
:FORWARD DROP
:DOCKER -
:DOCKER-USER -
-A INPUT -p udp --dport 4789 -m policy --dir in --pol none -m u32 --u32 "0>>22&0x3C@12>>8=4097" -j DROP
-A FORWARD -j DOCKER-USER
-A DOCKER -d $web ! -i docker0 -o docker0 -p tcp --dport 80 -j ACCEPT"#;

const V26: &str = ":DOCKER-ISOLATION-STAGE-1 -
:DOCKER-ISOLATION-STAGE-2 -
-A FORWARD -j DOCKER-ISOLATION-STAGE-1
-A DOCKER-ISOLATION-STAGE-1 ! -s $inner_net -o br-inner -j DROP
-A DOCKER-ISOLATION-STAGE-1 ! -d $inner_net -i br-inner -j DROP
$(for bridge in docker0 br-mail docker_gwbridge; do
    echo -A FORWARD -o $bridge -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    echo -A FORWARD -o $bridge -j DOCKER
    echo -A FORWARD -i $bridge ! -o $bridge -j ACCEPT
    echo -A DOCKER-ISOLATION-STAGE-1 -i $bridge ! -o $bridge -j DOCKER-ISOLATION-STAGE-2
    echo -A DOCKER-ISOLATION-STAGE-2 -o $bridge -j DROP
done)
-A FORWARD -i docker0 -o docker0 -j ACCEPT
$(for bridge in br-mail br-inner docker_gwbridge; do echo -A FORWARD -i $bridge -o $bridge -j DROP; done)
COMMIT";

/// Version 29 has no such isolation between its networks.
const ISOLATION_OF_V28: &str = ":DOCKER-ISOLATION-STAGE-1 -
:DOCKER-ISOLATION-STAGE-2 -
$(for bridge in docker0 br-mail docker_gwbridge; do
    echo -A DOCKER-ISOLATION-STAGE-1 -i $bridge ! -o $bridge -j DOCKER-ISOLATION-STAGE-2
    echo -A DOCKER-ISOLATION-STAGE-2 -o $bridge -j DROP
done)";

/// Version 28 has the rules of DOCKER-INTERNAL in its first chain for isolation.
const FROM_V28: &str = "$(for part in FORWARD CT BRIDGE; do echo :DOCKER-$part -; done)
-A FORWARD -j DOCKER-FORWARD
$(for part in CT INTERNAL BRIDGE; do echo -A DOCKER-FORWARD -j DOCKER-$part; done)
-A DOCKER-INTERNAL ! -s $inner_net -o br-inner -j DROP
-A DOCKER-INTERNAL ! -d $inner_net -i br-inner -j DROP
$(for bridge in br-mail br-inner docker_gwbridge; do echo -A DOCKER-FORWARD -i $bridge -o $bridge -j DROP; done)
$(for bridge in docker0 br-mail docker_gwbridge; do
    echo -A DOCKER-CT -o $bridge -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    echo -A DOCKER-BRIDGE -o $bridge -j DOCKER
    echo -A DOCKER ! -i $bridge -o $bridge -j DROP
    echo -A DOCKER-FORWARD -i $bridge -j ACCEPT
done)
COMMIT
*raw
-A PREROUTING -d $web ! -i docker0 -j DROP
-A PREROUTING -d $mail ! -i br-mail -p tcp --dport 25 -j DROP
-4 -A PREROUTING -d 127.0.0.1 ! -i lo -p tcp --dport 25 -j DROP
COMMIT";

/// The second argument of `load` is the family.
const NFTABLES: &str = "table $2 docker-bridges {
    chain filter-forward-in__docker0 { ct state established,related accept; $2 daddr $web tcp dport 80 accept; drop; }
    chain filter-forward-in__br-mail { ct state established,related accept; drop; }
    chain filter-forward-in__br-inner { drop; }
    chain filter-forward-out__br-inner { drop; }
    chain filter-FORWARD {
        type filter hook forward priority filter
        oifname vmap { $(for bridge in docker0 br-mail br-inner; do echo $bridge : jump filter-forward-in__$bridge,; done) }
        iifname vmap { br-inner : jump filter-forward-out__br-inner }
    }
    chain nat-prerouting-and-output { iifname != docker0 tcp dport { 5432, 8000 } dnat to $target:80; }
    chain nat-PREROUTING { type nat hook prerouting priority dstnat; fib daddr type local jump nat-prerouting-and-output; }
    chain raw-PREROUTING { type filter hook prerouting priority raw; $2 daddr $web iifname != docker0 drop; }
}
table $2 docker-overlay { chain input { type filter hook input priority raw; udp dport 4789 drop; }; }";

impl Docker {
    pub(super) fn start(self, site: &Site) {
        let with_iptables =
            |rules: &[&str]| format!("$1-restore --noflush <<END\n{COMMON}\n{}", rules.join("\n"));
        let command = match self {
            Docker::V26 => with_iptables(&[V26]),
            Docker::V28 => {
                with_iptables(&[ISOLATION_OF_V28, &FROM_V28.replace("INTERNAL", "ISOLATION-STAGE-1")])
            }
            Docker::V29 => with_iptables(&[":DOCKER-INTERNAL -", FROM_V28]),
            Docker::V29WithNftables => format!("nft -f - <<END\n{NFTABLES}"),
        };
        site.shell(&format!("load() {{ {command}\nEND\n}}{FOR_EACH_IP_VERSION}"));
    }
}

/// An administrator closes one published port for the outside, and one port of the outside for everybody.
pub(super) const RESTRICTIONS: &str = "for program in iptables ip6tables; do
        $program -A DOCKER-USER -i bridge0 -p tcp -m conntrack --ctorigdstport 5432 --ctdir ORIGINAL -j DROP
        for protocol in tcp udp; do $program -A DOCKER-USER -o bridge0 -p $protocol --dport 81 -j DROP; done
    done";
