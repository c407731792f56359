//! Random policy for one host, with many of the difficult cases: equal orders, Pass rules, missing tiers and profiles,
//! negations, overlapping networks, and unusual settings. The objects are as a client writes them.

use appliance_resources::{AnyResource, Unknown};
use serde_json::{Map, Value, json};

use crate::rng::Rng;

const ORDERS: [Option<f64>; 6] = [None, Some(-1.5), Some(1.0), Some(1.0), Some(10.0), Some(1e9)];
const TIERS: [&str; 5] = ["default", "default", "first", "second", "missing"];
const ALLOW_ALL: &str = "projectcalico-default-allow";
const PROFILES: [&str; 7] = ["p1", "p2", "kns.prod", "missing", ALLOW_ALL, ALLOW_ALL, ALLOW_ALL];
pub(super) const SELECTORS: &[&str] = &[
    "",
    "",
    "",
    "",
    "all()",
    "role == 'web'",
    "role != 'web'",
    "has(role)",
    "!has(env)",
    "env in {'prod', 'dev'}",
    "role == 'db' || env == 'prod'",
    "projectcalico.org/namespace == 'prod'",
];
const NAMESPACES: &[&str] = &["all()", "global()", "stage == 'live'", "!has(stage)"];
pub(super) const NETS: [&[&str]; 2] = [
    &[
        "0.0.0.0/0",
        "0.0.0.0/1",
        "10.0.0.0/8",
        "10.0.0.0/25",
        "10.0.0.10/32",
        "10.0.0.8/29",
        "10.0.1.0/24",
        "10.0.1.10/31",
        "10.65.0.0/16",
        "10.65.0.2/32",
        "198.51.100.0/26",
        "203.0.113.5/32",
    ],
    &[
        "::/0",
        "8000::/1",
        "fd00::/8",
        "fd00:a::/64",
        "fd00:a::10/128",
        "fd00:b::10/127",
        "fd00:65::/48",
        "2001:db8::/32",
        "2001:db8:b::4/126",
    ],
];
const ADDRESSES: &[&str] =
    &["10.0.0.1", "10.0.0.2", "fd00:a::1", "10.0.1.1", "fd00:b::1", "10.0.0.10", "fd00:b::10", "10.0.1.131"];
/// Some are neighbours, and some have one port between them.
const PORTS: [u16; 11] = [1, 22, 53, 80, 443, 2379, 8055, 8056, 8058, 32010, 65535];
const PORT_NAMES: [&str; 3] = ["web", "dns", "alt"];
const PROTOCOLS_WITH_PORTS: [&str; 3] = ["TCP", "UDP", "SCTP"];
const ICMP_TYPES: [u8; 10] = [0, 3, 8, 13, 17, 128, 129, 133, 135, 139];

/// The objects of a cluster. Those that the API refuses are left out.
pub(crate) fn objects(rng: &mut Rng) -> Vec<Value> {
    let mut objects = Vec::new();
    endpoints(rng, &mut objects);
    for name in ["first", "second"] {
        if rng.percent(80) {
            let action = if rng.percent(50) { "Pass" } else { "Deny" };
            let order = *rng.choose(&ORDERS);
            objects.push(object("Tier", name, json!({}), json!({"order": order, "defaultAction": action})));
        }
    }
    for name in ["p1", "p2", "kns.prod"] {
        if rng.percent(70) {
            let labels = if name == "kns.prod" { json!({"pcns.stage": "live"}) } else { labels(rng) };
            let (ingress, egress) = (rules(rng, 2), rules(rng, 2));
            let spec = json!({"labelsToApply": labels, "ingress": ingress, "egress": egress});
            objects.push(object("Profile", name, json!({}), spec));
        }
    }
    for number in 0..rng.below(4) {
        let nets = some(rng, 3, |rng| {
            let family = rng.below(2) as usize;
            json!(rng.choose(NETS[family]))
        });
        let mut set =
            object("GlobalNetworkSet", &format!("set-{number}"), labels(rng), json!({"nets": nets}));
        if rng.percent(30) {
            set["kind"] = json!("NetworkSet");
            set["metadata"]["namespace"] = json!("prod");
        }
        objects.push(set);
    }
    for number in 0..=rng.below(7) {
        let mut policy = policy(rng, number);
        if rng.percent(10) {
            // A staged policy changes no verdict.
            policy["kind"] = json!(format!("Staged{}", policy["kind"].as_str().unwrap_or_default()));
        }
        objects.push(policy);
    }
    objects.extend(rng.percent(40).then(|| settings(rng)));
    objects.retain(is_accepted);
    objects
}

/// Adds a long list of policies of one tier and class, one of them with a long list of rules. Few of the rules match every packet.
pub(super) fn add_long_lists(rng: &mut Rng, objects: &mut Vec<Value>) {
    let narrow = |rng: &mut Rng, count: u64| {
        let all = std::iter::repeat_with(|| rules(rng, 1)).flatten().enumerate();
        let has_key = |rule: &Value| {
            [&rule["destination"]["ports"], &rule["source"]["nets"]].iter().any(|list| list[0] != Value::Null)
                || rule["source"]["selector"].as_str().is_some_and(|selector| !selector.is_empty())
        };
        let wanted =
            all.filter(|(number, rule)| rule["http"].is_null() && (has_key(rule) || number % 30 == 29));
        wanted.map(|(_, rule)| rule).take(count as usize).collect::<Vec<_>>()
    };
    let model = policy(rng, 0);
    for number in 0..60 + rng.below(200) {
        let mut policy = model.clone();
        policy["metadata"]["name"] = json!(format!("long-{number}"));
        policy["spec"]["order"] = json!(rng.below(100) as f64 / 10.0);
        policy["spec"]["selector"] = json!(if rng.percent(90) { "" } else { rng.choose(SELECTORS) });
        for direction in ["ingress", "egress"]
            .into_iter()
            .filter(|way| *way == "ingress" || model["spec"]["preDNAT"].is_null())
        {
            let count = if number == 0 { 100 } else { 1 + u64::from(rng.percent(10)) };
            policy["spec"][direction] = narrow(rng, count).into();
        }
        objects.extend(is_accepted(&policy).then_some(policy));
    }
}

/// Whether the API accepts the object.
pub(crate) fn is_accepted(object: &Value) -> bool {
    AnyResource::from_value(object.clone(), Unknown::Refuse).is_ok_and(|mut object| {
        object.set_defaults();
        object.validate().is_ok()
    })
}

pub(super) fn object(kind: &str, name: &str, labels: Value, spec: Value) -> Value {
    let metadata = json!({"name": name, "labels": labels});
    json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": metadata, "spec": spec})
}

pub(super) fn labels(rng: &mut Rng) -> Value {
    let mut labels = Map::new();
    for (label, values) in [("role", ["web", "db"]), ("env", ["prod", "dev"])] {
        if rng.percent(60) {
            labels.insert(label.to_owned(), json!(rng.choose(&values)));
        }
    }
    labels.into()
}

/// At most `max` different values.
fn some(rng: &mut Rng, max: u64, mut value: impl FnMut(&mut Rng) -> Value) -> Vec<Value> {
    let mut values: Vec<Value> = Vec::new();
    for _ in 0..rng.below(max + 1) {
        let new = value(rng);
        if !values.contains(&new) {
            values.push(new);
        }
    }
    values
}

fn endpoints(rng: &mut Rng, objects: &mut Vec<Value>) {
    let profiles = |rng: &mut Rng| some(rng, 2, |rng| json!(rng.choose(&PROFILES)));
    let named_ports = |rng: &mut Rng| {
        some(rng, 2, |rng| {
            let protocol = rng.choose(&PROTOCOLS_WITH_PORTS);
            json!({"name": rng.choose(&PORT_NAMES), "protocol": protocol, "port": rng.choose(&PORTS)})
        })
    };
    for name in ["a", "b", "c", "d", "other"] {
        if rng.percent(30) {
            continue;
        }
        let node = if name == "other" { "h2" } else { "h1" };
        let mut spec = json!({"node": node, "profiles": profiles(rng), "ports": named_ports(rng)});
        let interface = *rng.choose(&["eth0", "eth0", "eth1", "eth1", "*", "*", "lo", "eth9", "", ""]);
        spec["interfaceName"] = json!(interface);
        spec["expectedIPs"] = some(rng, 2, |rng| json!(rng.choose(ADDRESSES))).into();
        objects.push(object("HostEndpoint", name, labels(rng), spec));
    }
    for (number, namespace) in [(1, "prod"), (2, "dev")] {
        if rng.percent(15) {
            continue;
        }
        let host = number + 1;
        let mut spec = json!({
            "node": "h1", "orchestrator": "k8s", "pod": format!("w{number}"), "endpoint": "eth0",
            "interfaceName": format!("cali{number}"), "profiles": profiles(rng), "ports": named_ports(rng),
            "ipNetworks": [format!("10.65.0.{host}/32"), format!("fd00:65::{host}/128")],
        });
        if rng.percent(50) {
            spec["serviceAccountName"] = json!("robot");
        }
        if rng.percent(10) {
            spec["allowSpoofedSourcePrefixes"] = json!(["10.0.0.0/24"]);
        }
        let mut endpoint = object("WorkloadEndpoint", &format!("h1-k8s-w{number}-eth0"), labels(rng), spec);
        endpoint["metadata"]["namespace"] = json!(namespace);
        objects.push(endpoint);
    }
}

fn policy(rng: &mut Rng, number: u64) -> Value {
    let mut spec = json!({
        "tier": rng.choose(&TIERS), "order": rng.choose(&ORDERS), "selector": rng.choose(SELECTORS),
        "ingress": rules(rng, 4), "egress": rules(rng, 4),
        "types": rng.choose(&[json!(["Ingress"]), json!(["Egress"]), json!(["Ingress", "Egress"])]),
    });
    if rng.percent(25) {
        let mut policy = object("NetworkPolicy", &format!("np-{number}"), json!({}), spec);
        policy["metadata"]["namespace"] = json!(rng.choose(&["prod", "dev"]));
        return policy;
    }
    match rng.below(5) {
        0 => spec["applyOnForward"] = json!(true),
        1 => {
            spec["applyOnForward"] = json!(true);
            spec["doNotTrack"] = json!(true);
        }
        2 => {
            spec["applyOnForward"] = json!(true);
            spec["preDNAT"] = json!(true);
            spec["types"] = json!(["Ingress"]);
            spec["egress"] = json!([]);
        }
        _ => {}
    }
    if rng.percent(10) {
        spec["namespaceSelector"] = json!(rng.choose(NAMESPACES));
    }
    object("GlobalNetworkPolicy", &format!("gnp-{number}"), json!({}), spec)
}

fn rules(rng: &mut Rng, max: u64) -> Vec<Value> {
    let count = rng.below(max + 1);
    // The API refuses some combinations of conditions, and with them the whole object.
    let rules = std::iter::repeat_with(|| rule(rng)).filter(|rule| {
        let spec = json!({"types": ["Ingress"], "ingress": [rule]});
        is_accepted(&object("GlobalNetworkPolicy", "rule", json!({}), spec))
    });
    rules.take(count as usize).collect()
}

fn rule(rng: &mut Rng) -> Value {
    let mut rule = json!({"action": rng.choose(&["Allow", "Allow", "Deny", "Deny", "Pass", "Pass", "Log"])});
    if rng.percent(20) {
        return rule;
    }
    let family = rng.below(2) as usize;
    let (icmp_name, icmp_number) = [("ICMP", 1), ("ICMPv6", 58)][family];
    let has_ports = rng.percent(45);
    if has_ports {
        rule["protocol"] = json!(rng.choose(&PROTOCOLS_WITH_PORTS));
    } else if rng.percent(30) {
        rule["protocol"] = json!(icmp_name);
        if rng.percent(70) {
            rule["icmp"] = icmp(rng);
        }
    } else if rng.percent(20) {
        rule["protocol"] = json!(rng.choose(&[icmp_number, 4, 253]));
    }
    if rng.percent(10) {
        rule["notICMP"] = icmp(rng);
    }
    if rng.percent(10) {
        rule["notProtocol"] = rng.choose(&[json!("TCP"), json!(17), json!(icmp_name), json!(58)]).clone();
    }
    if rng.percent(10) {
        rule["ipVersion"] = json!([4, 6][family]);
    }
    if rng.percent(2) {
        // No proxy exists, so a policy with such a condition closes its endpoints.
        rule["http"] = json!({"methods": ["GET"]});
    }
    // nft can join matches, so some rules must have negations on both sides.
    let negations = if rng.percent(15) { 6 } else { 1 };
    let has_source_ports = has_ports && (negations > 1 || rng.percent(30));
    rule["source"] = entity(rng, family, has_source_ports, negations);
    rule["destination"] = entity(rng, family, has_ports, negations);
    rule
}

fn icmp(rng: &mut Rng) -> Value {
    let kind = *rng.choose(&ICMP_TYPES);
    if rng.percent(40) { json!({"type": kind, "code": rng.below(2)}) } else { json!({"type": kind}) }
}

/// `negations` multiplies the probability of excluded networks and ports, and divides that of required ones.
fn entity(rng: &mut Rng, family: usize, has_ports: bool, negations: u8) -> Value {
    let mut entity = json!({});
    for (field, percent) in [("nets", 30 / negations), ("notNets", 10 * negations)] {
        if rng.percent(percent) {
            // The API refuses to exclude all addresses, which are the first of the list.
            let nets = if field == "nets" { NETS[family] } else { &NETS[family][1..] };
            entity[field] = some(rng, 3, |rng| json!(rng.choose(nets))).into();
        }
    }
    for (field, percent) in [("selector", 15), ("notSelector", 8)] {
        if rng.percent(percent) {
            entity[field] = json!(rng.choose(SELECTORS));
        }
    }
    if rng.percent(5) {
        entity["namespaceSelector"] = json!(rng.choose(NAMESPACES));
    }
    if rng.percent(4) {
        entity["serviceAccounts"] = json!({"names": ["robot"]});
    }
    for (field, percent) in [("ports", 80 / negations), ("notPorts", 15 * negations)] {
        if has_ports && rng.percent(percent) {
            entity[field] = some(rng, 3, port).into();
        } else if has_ports && rng.percent(4) {
            entity[field] = json!([rng.choose(&PORT_NAMES)]);
        }
    }
    entity
}

fn port(rng: &mut Rng) -> Value {
    let (one, other) = (*rng.choose(&PORTS), *rng.choose(&PORTS));
    match rng.below(4) {
        0 => json!(rng.choose(&PORT_NAMES)),
        1 => json!(format!("{}:{}", one.min(other), one.max(other))),
        _ => json!(one),
    }
}

fn settings(rng: &mut Rng) -> Value {
    let failsafes = |rng: &mut Rng| {
        some(rng, 3, |rng| {
            let mut port = json!({"protocol": rng.choose(&PROTOCOLS_WITH_PORTS), "port": rng.choose(&PORTS)});
            if rng.percent(50) {
                let family = rng.below(2) as usize;
                port["net"] = json!(rng.choose(NETS[family]));
            }
            port
        })
    };
    let mut spec = Map::new();
    let choices = [
        ("defaultEndpointToHostAction", json!(rng.choose(&["Accept", "Return", "Drop"]))),
        ("failsafeInboundHostPorts", failsafes(rng).into()),
        ("failsafeOutboundHostPorts", failsafes(rng).into()),
        ("nftablesFilterDenyAction", json!("Reject")),
        ("chainInsertMode", json!("Append")),
        ("disableConntrackInvalidCheck", json!(true)),
        ("allowVXLANPacketsFromWorkloads", json!(true)),
        ("allowIPIPPacketsFromWorkloads", json!(true)),
        ("interfaceExclude", json!("eth1")),
        ("workloadSourceSpoofing", json!("Any")),
        ("vxlanPort", json!(8055)),
        ("nftablesMarkMask", json!(0x00ff_0000)),
    ];
    // These change most verdicts, so they are rare.
    let rare = [("ipv6Support", json!(false)), ("interfacePrefix", json!("cali1,tap"))];
    let choices = choices.into_iter().map(|choice| (choice, 30)).chain(rare.map(|choice| (choice, 5)));
    for ((field, value), percent) in choices {
        if rng.percent(percent) {
            spec.insert(field.to_owned(), value);
        }
    }
    object("FelixConfiguration", "node.h1", json!({}), spec.into())
}
