//! The rules of Docker for the containers of a [`Site`], for both IP versions.
//!
//! `web` publishes its port 80 as 5432 and 8000. `br-mail` has `icc=false`, and `br-inner` is an internal network with that option. The
//! host is also a member of a Swarm with an encrypted overlay network.

use super::site::Site;

#[derive(Clone, Copy, Debug)]
pub(super) enum Docker {
    V26,
    V28,
}

const FOR_EACH_IP_VERSION: &str = "
    sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
    web=10.4.0.2 target=10.4.0.2 mail=10.5.0.2 web_net=10.4.0.0/24 mail_net=10.5.0.0/24 inner_net=10.6.0.0/24
    rules | iptables-restore --noflush
    web=fd04::2 target=[fd04::2] mail=fd05::2 web_net=fd04::/64 mail_net=fd05::/64 inner_net=fd06::/64
    rules | ip6tables-restore --noflush";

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

const V28: &str = "$(for part in FORWARD CT INTERNAL BRIDGE; do echo :DOCKER-$part -; done)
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

impl Docker {
    pub(super) fn start(self, site: &Site) {
        let of_version = match self {
            Docker::V26 => V26,
            Docker::V28 => V28,
        };
        site.shell(&format!("rules() {{ cat <<END\n{COMMON}\n{of_version}\nEND\n}}{FOR_EACH_IP_VERSION}"));
    }
}

/// An administrator closes one published port for the outside, and one port of the outside for everybody.
pub(super) const RESTRICTIONS: &str = "for program in iptables ip6tables; do
        $program -A DOCKER-USER -i bridge0 -p tcp -m conntrack --ctorigdstport 5432 --ctdir ORIGINAL -j DROP
        for protocol in tcp udp; do $program -A DOCKER-USER -o bridge0 -p $protocol --dport 81 -j DROP; done
    done";
