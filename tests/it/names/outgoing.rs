//! Which addresses an outgoing rule by name admits.

use std::net::{IpAddr, UdpSocket};

use appliance_tests::dns::{Internet, Record, Resolver, ask, ask_briefly};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::packets;

use super::{ALLOW, assert_no_repair, with_names};
use crate::firewall::assert_has;

#[test]
fn first_packet_to_each_new_address_passes_and_nothing_else_does() {
    let internet = with_names();
    let server = internet.dns.ipv4.into();
    let passes =
        |number| Internet::sends(ask(server, "deb.example.org", number % 2 == 0).expect("an address"));
    assert_eq!(internet.h1.namespace.inside(|| (0..300).filter(|number| !passes(*number)).count()), 0);
    let both = internet.lookup("deb.example.org");
    assert_eq!(both.iter().map(|address| internet.connects(*address, 443)).collect::<Vec<_>>(), [true, true]);
    assert!(!internet.connects(both[0], 8443));
    assert!(!internet.may_send("198.19.0.1".parse().unwrap()));

    for (name, is_open) in [
        ("api.pay.example.com", true),
        ("A.b.Pay.Example.COM", true),
        ("pay.example.com", false),
        ("repay.example.com", false),
        ("www.deb.example.org", false),
        ("deb.example.org.corp.example", false),
    ] {
        assert_eq!(internet.learns(name), is_open, "{name}");
    }
    assert_no_repair(&internet);

    let mut connection = packets::open(&internet.h1.namespace, both[0], 443).expect("a connection");
    assert_has(&internet.ctl("sever").success(), &["0"]);
    internet.change(&format!("{ALLOW} --remove"));
    assert!(packets::carries_data(&mut connection) && !internet.may_send(both[0]));
    let table = internet.h1.namespace.shell("nft list table inet appliance");
    assert!(table.contains("dns/responses") && !table.contains("dns/hold"), "{table}");
    internet.change("protect --yes --now --outgoing open");
    assert!(!internet.h1.namespace.shell("nft list table inet appliance").contains("dns/"));
}

#[test]
fn only_the_answer_to_the_question_teaches() {
    let internet = with_names();
    let resolver = &internet.resolver;

    // The node looks up each exact name of a rule by itself, at an unknown moment. So the first name matches the wildcard.
    resolver.set("www.pay.example.com", Record::Alias("mirror.example.net"));
    resolver.set("mirror.example.net", Record::Alias("edge.cdn.example"));
    assert!(!internet.learns("edge.cdn.example"), "no response has named this target yet");
    assert!(internet.learns("www.pay.example.com"));
    assert!(internet.learns("edge.cdn.example"), "a cache can refresh only the target");

    resolver.set("bad.pay.example.com", Record::Malformed);
    assert!(!internet.learns("bad.pay.example.com"), "the response passes, and teaches nothing");

    resolver.set("many.pay.example.com", Record::New(200));
    let many = internet.lookup("many.pay.example.com");
    assert_eq!(many.len(), 400, "both responses need TCP");
    assert_eq!(
        internet.h1.namespace.inside(|| many.iter().filter(|address| !Internet::sends(**address)).count()),
        0
    );

    let private = IpAddr::from(internet.x.ipv4);
    resolver.set("intern.pay.example.com", Record::Fixed(vec![private]));
    assert!(!internet.may_send(private) && internet.learns("intern.pay.example.com"));

    let in_hosts: IpAddr = "198.19.0.7".parse().unwrap();
    internet.files.write("etc/hosts", &format!("{in_hosts} file.pay.example.com\n"));
    assert_eq!(internet.lookup("file.pay.example.com"), [in_hosts]);
    assert!(!internet.may_send(in_hosts));
    assert_has(
        &internet.ctl("trace --from h1 --to file.pay.example.com:443").err,
        &["/etc/hosts has the address 198.19.0.7"],
    );
}

#[test]
fn closed_dns_stays_closed_until_a_rule_allows_it() {
    let internet = Internet::closed();
    let resolver = IpAddr::from(internet.dns.ipv4);
    let answers = || {
        let host = &internet.h1.namespace;
        let over_udp = host.inside(|| ask(resolver, "deb.example.org", false)).is_some();
        [over_udp, packets::open(host, resolver, 53).is_ok()]
    };
    assert_eq!(answers(), [true, true]);

    internet.change(r#"patch felixconfig node.h1 -p {"spec":{"failsafeOutboundHostPorts":[]}}"#);
    internet.change("protect --yes --now --ssh-port 22");
    assert_eq!(answers(), [false, false]);

    internet.change("allow dns --out --on eth0");
    assert_eq!(answers(), [true, true]);
}

#[test]
fn dns_needs_no_rule_only_for_the_present_resolvers() {
    let internet = Internet::closed();
    let servers = [internet.dns.ipv4.into(), internet.x.ipv4.into(), IpAddr::from(internet.x.ipv6)];
    let _others = Resolver::start(&internet.x.namespace, &servers[1..]);
    let host = &internet.h1.namespace;
    let over_udp = || {
        let can_send = |server: IpAddr| {
            let own: IpAddr =
                if server.is_ipv4() { internet.h1.ipv4.into() } else { internet.h1.ipv6.into() };
            host.inside(|| UdpSocket::bind((own, 0)).unwrap().send_to(b"x", (server, 53)).is_ok())
        };
        servers.map(can_send)
    };
    let check = |expected: [bool; 3]| {
        eventually("the open servers", over_udp, |open| *open == expected);
        assert_eq!(servers.map(|server| packets::open(host, server, 53).is_ok()), expected);
    };
    check([true, false, false]);
    assert_has(&internet.ctl("status").success(), &[&format!("53/udp,53/tcp to {} (resolvers)", servers[0])]);
    assert_has(&internet.ctl("deny 53/udp --out --dry-run").err, &["to its own DNS servers"]);

    internet.files.set_resolver(servers[2]);
    check([false, false, true]);

    internet.change("protect --yes --now --ssh-port 22 --outgoing open");
    internet.change(&format!("deny dns --out --to {},{}", servers[1], servers[2]));
    check([true, false, true]);

    // An endpoint of version 0.7.0 keeps UDP open for all servers.
    internet
        .change(r#"patch hep protected-h1 -p {"metadata":{"annotations":{"appliance/inherited":"dns"}}}"#);
    assert_eq!(over_udp(), [true; 3]);
}

#[test]
fn plan_names_a_local_resolver_with_the_rule_that_it_needs() {
    let mut internet = Internet::prepare();
    internet.start();
    let protect = "protect --yes --now --ssh-port 22 --outgoing closed";
    let plan = || internet.ctl(&format!("{protect} --dry-run")).success();
    assert!(!plan().contains("Local resolver"));

    let _local = internet.h1.namespace.inside(|| UdpSocket::bind("127.0.0.1:53")).unwrap();
    let plan = plan();
    let line = plan.lines().find(|line| line.contains("Local resolver")).expect(&plan);
    internet.change(protect);
    internet.change(line.split_once("appliance ").expect(line).1);

    let server = IpAddr::from(internet.x.ipv4);
    let _other = Resolver::start(&internet.x.namespace, &[server]);
    assert!(internet.h1.namespace.inside(|| ask(server, "deb.example.org", false)).is_some());
}

#[test]
fn only_the_present_resolvers_of_the_host_teach() {
    let internet = with_names();
    let (other, address) = (IpAddr::from(internet.x.ipv6), "198.19.0.8".parse().unwrap());
    let second = Resolver::start(&internet.x.namespace, &[other]);
    second.set("api.pay.example.com", Record::Fixed(vec![address]));
    internet.change("allow dns --out");
    let opens = || {
        internet.may_send(internet.h1.namespace.inside(|| ask(other, "api.pay.example.com", false)).unwrap())
    };
    assert!(!opens());

    // A local process without the node's privilege cannot add an address.
    let forged = "setpriv --reuid=65534 python3 -c 'import socket; socket.socket(type=2).setsockopt(1, 12, 0x61700020)'";
    assert_has(&internet.h1.namespace.shell(&format!("PATH=/usr/bin:/bin {forged}")), &["not permitted"]);

    internet.files.set_resolver(other);
    eventually_true("the new resolver to teach", opens);
    assert!(!internet.learns("deb.example.org"), "the earlier resolver teaches nothing");

    second.set("dropped.pay.example.com", Record::Fixed(vec!["198.19.0.9".parse().unwrap()]));
    let firewall = "add table inet other; add chain inet other in { type filter hook input priority 0; }; \
                    add rule inet other in udp sport 53 drop";
    assert_eq!(internet.h1.namespace.shell(&format!("nft '{firewall}'")), "");
    assert_eq!(internet.h1.namespace.inside(|| ask_briefly(other, "dropped.pay.example.com")), None);
    assert!(!internet.may_send("198.19.0.9".parse().unwrap()), "another firewall has dropped the response");
}

#[test]
fn trace_status_impact_and_the_rules_file_know_the_names() {
    let internet = with_names();
    let trace = |to: &str| internet.ctl(&format!("trace --from h1 --to {to}:443"));
    let rule = "allow 443 --out --from h1 --to '*.pay.example.com,deb.example.org'";
    assert_has(&trace("x.pay.example.com").success(), &["h1 has looked up x.pay.example.com", rule]);
    assert_eq!(trace("other.example.com").code, 1);
    let [learned, other] = ["deb.example.org", "other.example.com"].map(|name| internet.address(name));
    assert_eq!([learned, other].map(|address| trace(&address.to_string()).code), [0, 1]);
    internet.resolver.set("gone.example.com", Record::Error(3));
    assert_has(&trace("gone.example.com").err, &["h1 cannot look it up: it has no address"]);

    internet.change(&format!("deny any --out --to {learned}"));
    internet.resolver.set("deb.example.org", Record::Fixed(vec![learned]));
    assert!(!internet.learns("deb.example.org") && trace("deb.example.org").code == 1, "a Deny wins");

    assert_has(&internet.ctl("status").success(), &[rule]);
    let closed = |port: &str| format!("- outgoing: {port} *.pay.example.com, deb.example.org nobody");
    let impact = internet.ctl(&format!("{ALLOW} --remove --impact")).success();
    assert_has(&impact, &[&closed("443/tcp"), &closed("443/udp")]);
    let impact = internet.ctl("deny 443/tcp --out --impact").success();
    assert_has(&impact, &[&closed("443/tcp")]);
    assert!(!impact.contains("443/udp"), "{impact}");

    let file = internet.ctl("export").success();
    assert_has(&file, &[rule]);
    assert!(!file.contains("no host and no list"), "{file}");
    internet.change(&format!("{ALLOW} --remove"));
    assert_has(
        &internet.ctl_with("sync -f - --yes --wait", &file).err,
        &["taken from DNS: *.pay.example.com, deb.example.org"],
    );
    assert_eq!(internet.ctl("export").success(), file);
    assert!(internet.learns("api.pay.example.com"));
}

#[test]
fn trace_opens_no_address_and_says_that_a_program_must_look_the_name_up() {
    let internet = with_names();
    let (name, address) = ("new.pay.example.com", IpAddr::from([198, 18, 7, 7]));
    internet.resolver.set(name, Record::Fixed(vec![address]));
    let trace = || internet.ctl(&format!("trace --from h1 --to {name}:443")).success();

    assert_has(&trace(), &["does not admit 198.18.7.7 at the moment"]);
    assert!(!internet.may_send(address));

    assert!(internet.learns(name));
    assert!(!trace().contains("at the moment"));
}

#[test]
fn command_and_rules_file_take_more_names_than_one_rule_of_a_policy() {
    let internet = Internet::closed();
    let names: Vec<String> = (0..600).map(|number| format!("h{number:03}.example.org")).collect();
    let allow = format!("allow 443 --out --to {}", names.join(","));
    let admitted =
        || ["h000", "h256", "h599", "h600"].map(|host| internet.learns(&format!("{host}.example.org")));

    internet.change(&format!("{allow} --no-lookup"));
    assert_eq!(admitted(), [true, true, true, false]);
    let file = internet.ctl("export").success();

    internet.change(&format!("{allow} --remove"));
    assert_eq!(admitted(), [false; 4]);

    let _ = internet.node.ctl_with(&["sync", "-", "--yes", "--wait"], &file).success();
    assert_eq!(admitted(), [true, true, true, false]);
    assert_eq!(internet.ctl("export").success(), file);
}
