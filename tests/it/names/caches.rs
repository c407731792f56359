//! Debian's DNS caches on the host itself. Their cached answers teach too, although no packet leaves the host for them.

use std::process::{Command, Stdio};

use appliance_tests::dns::Internet;
use appliance_tests::eventually::eventually;
use appliance_tests::prerequisites::tool;
use appliance_tests::process::KillOnDrop;

use super::ALLOW;

/// Starts a cache at this address, and fills it before the node runs.
fn check(mut internet: Internet, address: &str, mut cache: Command) {
    internet.resolver.set_ttl(600);
    internet.files.set_resolver(address);
    let _cache = KillOnDrop(
        cache
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("start the cache"),
    );
    let lookup = || {
        let mut addresses = internet.lookup("warm.pay.example.com");
        addresses.sort_unstable();
        addresses
    };

    // While it starts, a cache can have several queries for the name open, and keep another answer than the one that it passes on.
    let is_cached = |[first, second]: &[Vec<_>; 2]| first.len() == 2 && first == second;
    let [cached, _] = eventually("the cache to answer", || [lookup(), lookup()], is_cached);

    internet.start_closed();
    internet.change(ALLOW);
    assert!(!internet.may_send(cached[0]));
    let mut again = internet.lookup("warm.pay.example.com");
    again.sort_unstable();
    assert_eq!(again, cached, "the answer is from the cache");
    assert!(cached.iter().all(|address| internet.may_send(*address)));
    for (name, is_open) in
        [("fresh.pay.example.com", true), ("deb.example.org", true), ("other.example.org", false)]
    {
        let addresses = internet.lookup(name);
        assert_eq!(
            addresses.iter().map(|address| internet.may_send(*address)).collect::<Vec<_>>(),
            [is_open; 2],
            "{name}"
        );
    }
}

#[test]
fn dnsmasq() {
    let internet = Internet::prepare();
    let settings = "no-resolv\nlisten-address=127.0.0.1\nbind-interfaces\npid-file=\n";
    internet.files.write("etc/dnsmasq.conf", &format!("{settings}server={}\n", internet.dns.ipv4));
    let mut cache = internet.files.command(&internet.h1.namespace, tool("usr/sbin/dnsmasq"));
    cache.arg("--keep-in-foreground");
    check(internet, "127.0.0.1", cache);
}

#[test]
fn unbound() {
    let internet = Internet::prepare();
    let settings = "server:\n interface: ::1\n username: \"\"\n chroot: \"\"\n pidfile: \"\"\n module-config: iterator\n";
    internet.files.write(
        "etc/unbound/unbound.conf",
        &format!("{settings}forward-zone:\n name: .\n forward-addr: {}\n", internet.dns.ipv4),
    );
    let mut cache = internet.files.command(&internet.h1.namespace, tool("usr/sbin/unbound"));
    cache.arg("-d");
    check(internet, "::1", cache);
}

#[test]
fn systemd_resolved() {
    let internet = Internet::prepare();
    let settings = "[Resolve]\nDNSSEC=no\nLLMNR=no\nMulticastDNS=no\nFallbackDNS=\n";
    internet.files.write("etc/systemd/resolved.conf", &format!("{settings}DNS={}\n", internet.dns.ipv4));
    internet.files.write(
        "etc/passwd",
        "root:x:0:0::/root:/bin/sh\nsystemd-resolve:x:65533:65533::/:/usr/sbin/nologin\n",
    );
    std::fs::create_dir(internet.files.path("run/systemd")).expect("create a folder");
    let mut cache = internet.files.command(&internet.h1.namespace, tool("systemd-resolved"));
    cache.env("LD_LIBRARY_PATH", tool(""));
    check(internet, "127.0.0.53", cache);
}
