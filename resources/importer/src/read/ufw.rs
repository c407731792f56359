//! Reads the files of ufw. They have the syntax of iptables, but lack the chains and policies that ufw creates at its start. This module
//! generates these as text, and passes all parts to the reader for iptables.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use appliance_resources::address::Family;

use super::iptables;
use super::system::{Input, System};
use crate::model::firewall::Firewall;

const FOLDER: &str = "/etc/ufw";

/// Each built-in chain with ufw's default policy.
const HOOKS: [(&str, &str); 3] = [("INPUT", "DROP"), ("OUTPUT", "ACCEPT"), ("FORWARD", "DROP")];

/// The rules for IPv6 if `IPV6` is not `yes` in ufw's defaults.
const CLOSED: &str = "*filter\n:INPUT DROP\n:OUTPUT DROP\n:FORWARD DROP\nCOMMIT\n";

/// Reads `user.rules` or `user6.rules` with the files around it.
pub(super) fn read(system: &dyn System, named: Input, firewall: &mut Firewall) -> Result<(), String> {
    let places = [named.beside("default"), named.beside("../default/ufw"), "/etc/default/ufw".into()];
    let defaults =
        find(system, &places, "the default policies, which deny incoming and routed connections", firewall)?;
    let defaults = defaults.unwrap_or_else(|| Input::new("", "IPV6=yes"));
    if Input::find(system, &[named.beside("ufw.conf")])?
        .is_some_and(|file| file.setting("ENABLED") == Some("no"))
    {
        firewall.notes.insert(
            "ufw is disabled in ufw.conf, so its rules are not in force. The imported rules will be."
                .to_owned(),
        );
    }

    for family in Family::ALL {
        let six = family.select("", "6");
        let is_disabled = family == Family::V6
            && !defaults.setting("IPV6").is_some_and(|value| value.eq_ignore_ascii_case("yes"));

        let mut inputs = Vec::new();
        if is_disabled {
            inputs.push(Input::new(&defaults.path, CLOSED));
        } else {
            let places = |part: &str| {
                let name = format!("{part}{six}.rules");
                [named.beside(&name), Path::new(FOLDER).join(name)]
            };
            inputs.push(frame(family, &defaults)?);
            let before = find(system, &places("before"), "that it admits only ping", firewall)?;
            inputs.push(before.unwrap_or_else(|| usual_before(family)));
            inputs.extend(find(system, &places("after"), "that it has no rules", firewall)?);

            // The user's rules come from the named file, or for the other IP version from the file beside it.
            let is_family_of_named = named.has_line(&[":ufw6-"]) == (family == Family::V6);
            if is_family_of_named {
                inputs.push(Input::new(&named.path, &named.text));
            } else {
                inputs.extend(find(system, &places("user")[..1], "that it has no rules", firewall)?);
            }
            inputs.push(for_each_hook(|hook| format!("-A ufw{six}-before-{hook} -j ufw{six}-user-{hook}\n")));
        }

        for input in &inputs {
            iptables::add_file(system, input, &named, family, firewall)?;
        }
    }
    Ok(())
}

/// Copies the comments from ufw's files to the live rules with the same chain and conditions, because the kernel does not have them.
pub(super) fn add_comments(system: &dyn System, live: &mut Firewall) -> Result<(), String> {
    if !live.has_chain("ufw-user-input") {
        return Ok(());
    }

    let (mut saved, mut commented) = (Firewall::default(), BTreeMap::new());
    let Some(input) = Input::find(system, &[Path::new(FOLDER).join("user.rules")])? else { return Ok(()) };
    if let Err(why) = read(system, input, &mut saved) {
        live.notes.insert(format!("Comments of ufw can be missing: {why}"));
    }

    for (name, chain) in saved.tables.into_iter().flat_map(|table| table.chains) {
        for rule in chain.rules.into_iter().filter(|rule| rule.comment.is_some()) {
            commented.entry((name.clone(), rule.conditions)).or_insert((rule.comment, rule.owner));
        }
    }

    for (name, chain) in live.tables.iter_mut().flat_map(|table| &mut table.chains) {
        for rule in &mut chain.rules {
            if let Some(found) = commented.remove(&(name.clone(), rule.conditions.clone())) {
                (rule.comment, rule.owner) = found;
            }
        }
    }
    Ok(())
}

/// The first of `places` that exists. Adds a note if it is outside the folder of the first place. If none exists, the note says that
/// the import assumes `assumption`.
fn find(
    system: &dyn System,
    places: &[PathBuf],
    assumption: &str,
    firewall: &mut Firewall,
) -> Result<Option<Input>, String> {
    let found = Input::find(system, places)?;
    let note = match &found {
        None => format!("{} is missing, so the import assumes {assumption}.", places[0].display()),
        Some(input) if places[0].parent().is_some_and(|folder| !input.path.starts_with(folder)) => {
            "Some of ufw's files are missing beside the named one, so those in /etc of this host count."
                .to_owned()
        }
        Some(_) => return Ok(found),
    };
    firewall.notes.insert(note);
    Ok(found)
}

/// The chains that ufw creates at its start, with the jumps to them and the default policies.
fn frame(family: Family, defaults: &Input) -> Result<Input, String> {
    let ufw = family.select("ufw", "ufw6");
    let mut text = format!("*filter\n:{ufw}-logging-deny -\n:{ufw}-logging-allow -\n");
    for (chain, usual) in HOOKS {
        let (hook, setting) = (chain.to_lowercase(), format!("DEFAULT_{chain}_POLICY"));
        let policy = defaults.setting(&setting).unwrap_or(usual);
        if !["ACCEPT", "DROP", "REJECT"].contains(&policy) {
            return Err(format!("{}: {setting} must be ACCEPT, DROP or REJECT", defaults.path.display()));
        }
        text += &format!(":{ufw}-user-{hook} -\n");
        for part in ["before", "after", "skip-to-policy"] {
            text += &format!(":{ufw}-{part}-{hook} -\n-A {chain} -j {ufw}-{part}-{hook}\n");
        }
        text += &format!("-A {ufw}-skip-to-policy-{hook} -j {policy}\n");
    }
    Ok(Input::new("ufw", text + "COMMIT\n"))
}

/// The replacement for a missing `before.rules`, which admits responses and ping.
fn usual_before(family: Family) -> Input {
    let (ufw, icmp) = family.select(("ufw", "icmp"), ("ufw6", "icmpv6"));
    for_each_hook(|hook| {
        let responses = format!("-A {ufw}-before-{hook} --state ESTABLISHED -j ACCEPT\n");
        if (hook, family) == ("output", Family::V4) {
            responses
        } else {
            format!("{responses}-A {ufw}-before-{hook} -p {icmp} -j ACCEPT\n")
        }
    })
}

/// A filter table with the lines that `rules` returns for `input`, `output` and `forward`.
fn for_each_hook(rules: impl Fn(&str) -> String) -> Input {
    Input::new(
        "ufw",
        format!("*filter\n{}COMMIT\n", HOOKS.map(|(chain, _)| rules(&chain.to_lowercase())).concat()),
    )
}
