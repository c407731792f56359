//! What the product says about a host must be what its packets do.
//!
//! Each test runs random [`commands`] on one kind of typical host, and sends all its probes after each of them ([`judge`]). The packets
//! are compared with [`status`], [`trace`] and [`drops`], also through the server of the web page, with the
//! [`effects`] that the command states, and with the [`guarantees`] of the README. None of these evaluates policy.
//! [`shown`] does the same for the views.
//!
//! Random commands reach a given form only by chance. So each test first runs its share of the [`lists`] and the [`pairs`], for which
//! the seed chooses only the values and the order.
//!
//! [`translation`] is a test of its own, which compares the targets and the sources of packets with a model of NAT.
//! So is [`other_tables`], in which random tables of other programs drop what our rules allow, or translate it.
//! In [`connects`], the listeners have random addresses, and other programs ban clients.
//!
//! `APPLIANCE_PROBES` is the number of probes that all tests together compare with a trace.

mod commands;
mod connects;
mod drops;
mod effects;
mod findings;
mod guarantees;
mod judge;
mod lists;
mod nat;
mod other_tables;
mod pairs;
mod queries;
mod round;
mod rule;
mod script;
mod shown;
mod status;
mod trace;
mod translation;

use appliance_tests::typical_hosts::catalog;
use appliance_tests::typical_hosts::layout::Layout;

use self::script::Script;

const TESTS: usize = 9;
const DEFAULT_PROBES: usize = 16_000;

fn check(hosts: Vec<Layout>, forms: fn(&mut Script<'_>)) {
    let probes = match std::env::var("APPLIANCE_PROBES") {
        Ok(text) => text.parse().expect("APPLIANCE_PROBES is a number"),
        Err(_) => DEFAULT_PROBES,
    };
    judge::run(hosts, forms, probes.div_ceil(TESTS));
}

#[test]
fn two_cards() {
    check(catalog::two_cards(), |script| pairs::RULE.check(script));
}

#[test]
fn vpn_server() {
    check(catalog::vpn_server(), |script| lists::ALLOW.check(script));
}

#[test]
fn docker_pair() {
    check(catalog::docker_pair(), |script| lists::HOSTS.check(script));
}

#[test]
fn hypervisor() {
    check(catalog::hypervisor(), |script| {
        lists::PROTECT.check(script);
        lists::GUESTS.check(script);
    });
}

#[test]
fn kubernetes_node() {
    check(catalog::kubernetes_node(), |script| pairs::PROTECTION.check(script));
}

#[test]
fn router() {
    check(catalog::router(), |script| lists::DENY.check(script));
}

#[test]
fn own_gateway() {
    check(catalog::own_gateway(), nat::check);
}

#[test]
fn keepalived_pair() {
    check(catalog::keepalived_pair(), |script| pairs::BLOCK.check(script));
}

#[test]
fn device_behind_nat() {
    check(catalog::device_behind_nat(), |script| lists::BLOCK.check(script));
}
