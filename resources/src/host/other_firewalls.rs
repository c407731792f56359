//! The programs that keep rules of their own beside any firewall.

/// The name of Docker as an owner.
pub const DOCKER: &str = "Docker";
/// The name of libvirt as an owner.
pub const LIBVIRT: &str = "libvirt";

/// Each program with the beginnings of the names of its chains, tables and sets.
const OWNERS: [(&str, &[&str]); 12] = [
    (
        DOCKER,
        &[
            "DOCKER-ISOLATION",
            "DOCKER-FORWARD",
            "DOCKER-BRIDGE",
            "DOCKER-CT",
            "DOCKER-INTERNAL",
            "DOCKER-INGRESS",
            "docker-bridges",
        ],
    ),
    ("Podman", &["NETAVARK", "netavark", "CNI-"]),
    (LIBVIRT, &["LIBVIRT_", "libvirt_network"]),
    ("LXD", &["lxd", "lxc", "incus"]),
    ("NetworkManager", &["nm-shared-"]),
    ("miniupnpd", &["miniupnpd", "MINIUPNPD"]),
    ("Kubernetes", &["KUBE-", "kube-proxy", "FLANNEL-", "cali-", "CILIUM_"]),
    ("fail2ban", &["f2b-", "fail2ban"]),
    ("CrowdSec", &["crowdsec", "CROWDSEC"]),
    ("sshguard", &["sshguard"]),
    ("Tailscale", &["ts-input", "ts-forward", "ts-postrouting"]),
    ("WireGuard", &["wg-quick-"]),
];

/// The program that maintains a chain, a table or a set.
pub fn owner_of(name: &str) -> Option<&'static str> {
    let begins_with_any =
        |beginnings: &[&str]| beginnings.iter().any(|beginning| name.starts_with(beginning));
    match name {
        "DOCKER" => Some(DOCKER),
        // This chain is for the rules of the administrator, as DOCKER-USER is.
        "CNI-ADMIN" => None,
        _ => OWNERS.into_iter().find(|(_, beginnings)| begins_with_any(beginnings)).map(|(owner, _)| owner),
    }
}

/// The same for a chain in a table of nftables. A user can name a chain after the guests that it is about.
pub fn owner_of_chain(table: &str, chain: &str) -> Option<&'static str> {
    owner_of(table).or(owner_of(chain).filter(|owner| *owner != "LXD"))
}
