//! What the product says about a host must be what its packets do.
//!
//! Each test runs random [`commands`] on one kind of typical host, and sends all its probes after each of them ([`judge`]). The packets
//! are compared with the [`preview`], [`status`], [`trace`] and [`drops`], also through the server of the web page, with the
//! [`effects`] that the command states, and with the [`guarantees`] of the README. Nothing here evaluates policy.
//!
//! `APPLIANCE_PROBES` is the number of probes that all tests together compare with a trace.

mod commands;
mod drops;
mod effects;
mod findings;
mod guarantees;
mod judge;
mod preview;
mod queries;
mod round;
mod rule;
mod status;
mod status_text;
mod trace;

use appliance_tests::typical_hosts::catalog;
use appliance_tests::typical_hosts::layout::Layout;

const TESTS: usize = 8;
const DEFAULT_PROBES: usize = 16_000;

fn check(hosts: Vec<Layout>) {
    let probes = match std::env::var("APPLIANCE_PROBES") {
        Ok(text) => text.parse().expect("APPLIANCE_PROBES is a number"),
        Err(_) => DEFAULT_PROBES,
    };
    judge::run(hosts, probes.div_ceil(TESTS));
}

#[test]
fn two_cards() {
    check(catalog::two_cards());
}

#[test]
fn vpn_server() {
    check(catalog::vpn_server());
}

#[test]
fn docker_pair() {
    check(catalog::docker_pair());
}

#[test]
fn hypervisor() {
    check(catalog::hypervisor());
}

#[test]
fn kubernetes_node() {
    check(catalog::kubernetes_node());
}

#[test]
fn router() {
    check(catalog::router());
}

#[test]
fn keepalived_pair() {
    check(catalog::keepalived_pair());
}

#[test]
fn device_behind_nat() {
    check(catalog::device_behind_nat());
}
