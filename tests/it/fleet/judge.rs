//! The operator of a fleet, who follows the advice of the product, and checks each statement against the model and against packets.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::thread::sleep;
use std::time::{Duration, Instant};

use appliance_tests::ctl::CommandOutput;
use appliance_tests::eventually::eventually;
use regex_lite::Regex;
use serde_json::{Value, json};

use super::machines::Machine;
use super::model::{DEVICES, Device, Name, Probe, Probes, Store};
use super::site::Site;

/// Many sequences share the processors.
const TIMEOUT: Duration = Duration::from_secs(100);

/// The pause between two looks is a quarter of the wait so far, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(150);
const PAUSE_MAX: Duration = Duration::from_millis(600);

/// An alarm outlasts its remedy by a moment, so the same advice is not followed again within this time.
const ADVICE_PAUSE: Duration = Duration::from_secs(10);

/// The longest time for which a [`Check`] counts.
const CHECK_LIFETIME: Duration = Duration::from_secs(3);

/// The real fleet beside its model.
pub(super) struct Fleet<'a> {
    pub(super) site: &'a Site,
    pub(super) server: Machine<'a>,
    pub(super) machines: [Machine<'a>; DEVICES],
    pub(super) store: Store,
    pub(super) devices: [Device; DEVICES],
    /// For each device, what was open before this step, and what a command has asked for or shown since.
    pub(super) may_be_open: [Probes; DEVICES],
    /// The commands so far, for the message of a failure.
    pub(super) diary: Vec<String>,
    pub(super) followed: BTreeMap<String, Instant>,
    pub(super) last_check: Option<Check>,
}

/// A result of `cluster check`. Starting that command would be most of the work of a wait, so it is repeated only if it may differ.
pub(super) struct Check {
    at: Instant,
    /// The alarms and the states of the members at that time.
    summary: Value,
    problems: Vec<String>,
}

impl Fleet<'_> {
    /// Runs a command on the server, as a person at a terminal does. Returns all that it has shown.
    pub(super) fn command(&mut self, line: &str) -> String {
        let output = self.server.node.view(line);
        self.note(line, &output)
    }

    /// Runs a command as a script does, which needs nothing of its output.
    pub(super) fn script(&mut self, line: &str) {
        let output = self.server.node.ctl(&Vec::from_iter(line.split_whitespace()));
        self.note(line, &output);
    }

    fn note(&mut self, line: &str, output: &CommandOutput) -> String {
        self.last_check = None;
        let shown = format!("{}{}", output.out, output.err);
        self.diary.push(format!("$ {line}\n{shown}"));
        self.require(output.code == 0, "the command has failed");

        if shown.contains(&format!("{}/tcp", Probe::DeniedToKiosks.port())) {
            self.may_be_open.iter_mut().for_each(|open| open.extend([Probe::DeniedToKiosks]));
        }
        shown
    }

    /// Follows the advice until all devices that run are members and enforce what the model says.
    pub(super) fn settle(&mut self, step: usize, reboots_held: bool) {
        let ahead =
            Vec::from_iter(self.running().filter(|device| self.devices[*device].is_ahead_of(&self.store)));
        if !ahead.is_empty() {
            self.overcome_loss(&ahead, reboots_held);
        }

        self.allow_what_the_store_allows();
        self.wait("the advice to lead to a healthy fleet", |fleet| {
            let problems = fleet.problems();
            fleet.admit(&problems);
            fleet.clean_up(&problems);
            match problems.is_empty() {
                true => fleet.find_difference().map_or(Ok(()), Err),
                false => Err(format!("{problems:#?}")),
            }
        });

        self.store.history.insert(step);
        for device in self.running() {
            self.devices[device].enforced = self.expected(device, &Probe::OWN);
            self.devices[device].last_step = Some(step);
            self.devices[device].has_lost_nothing = false;
        }
        self.may_be_open = std::array::from_fn(|device| self.expected_with_server(device));
    }

    /// Repeats `look` until it has no complaint. Meanwhile nodes that have ended start again, and nothing may open.
    pub(super) fn wait<E: Debug>(&mut self, what: &str, mut look: impl FnMut(&mut Self) -> Result<(), E>) {
        let start = Instant::now();
        loop {
            let is_last = start.elapsed() >= TIMEOUT;
            sleep((start.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX));
            self.running().for_each(|device| self.machines[device].supervise());

            for (device, open) in self.site.probe().iter().enumerate() {
                let opened = open - &self.may_be_open[device];
                self.require(
                    opened.is_empty(),
                    &format!("{opened:?} of device {device} has opened, during the wait for {what}"),
                );
            }

            let Err(complaint) = look(self) else { return };
            self.require(!is_last, &format!("waited in vain for {what}: {complaint:?}"));
        }
    }

    /// Waits until `cluster check` has a problem with all these texts, and returns it.
    pub(super) fn wait_for_problem(&mut self, texts: &[&str]) -> String {
        let mut found = None;
        self.wait(&format!("a problem with {texts:?}"), |fleet| {
            let problems = fleet.all_problems();
            found = problems.iter().find(|problem| texts.iter().all(|text| problem.contains(text))).cloned();
            found.as_ref().map(drop).ok_or(problems)
        });

        found.unwrap()
    }

    pub(super) fn status(&self) -> Value {
        let ask = || self.server.node.api().ask("GET", "/cluster/status", None).ok();

        eventually("the status", ask, |response| {
            response.as_ref().is_some_and(|response| response.body["quorum"] == true)
        })
        .unwrap()
        .body
    }

    pub(super) fn member(&self, name: &str) -> Option<Value> {
        self.status()["members"].as_array()?.iter().find(|member| member["name"] == name).cloned()
    }

    pub(super) fn allow_what_the_store_allows(&mut self) {
        for device in 0..DEVICES {
            let expected = self.expected_with_server(device);
            self.may_be_open[device].extend(expected);
        }
    }

    /// The cluster lacks changes that these devices have enforced. Each must say so, and stay as closed and as reachable as it is,
    /// until the operator has seen a plan. The operator then repeats the last `protect`.
    fn overcome_loss(&mut self, ahead: &[usize], reboots_held: bool) {
        let mut reports = Vec::new();
        self.wait("the devices to report what they have lost", |fleet| {
            let problems = fleet.problems();
            fleet.admit(&problems);
            reports = problems.into_iter().filter(|problem| problem.contains("cluster resume")).collect();
            ahead.iter().try_for_each(|device| fleet.has_reported(*device, &reports))
        });

        for &number in ahead {
            let Device { name, enforced, .. } = &self.devices[number];
            let is_held = reports
                .iter()
                .any(|report| report.contains("no new change is enforced") && report.contains(name));
            let kept = Probes::from_iter(enforced.iter().copied().filter(|probe| is_held || probe.is_ssh()));

            if is_held && reboots_held {
                self.diary.push(format!("{name} reboots while it keeps its rules"));
                self.machines[number].shut_down();
                self.machines[number].boot();
                let name = self.devices[number].name.clone();
                self.wait("the device to keep its rules again", |fleet| {
                    let status = fleet.machines[number].node.ctl(&["status"]);
                    status.out.contains("cluster resume").then_some(()).ok_or(status)
                });
                self.wait_for_problem(&[&name, "no new change is enforced"]);
            }
            self.wait("the device to keep SSH, and all its rules if it says so", |fleet| {
                let open = &fleet.site.probe()[number];
                open.is_superset(&kept).then_some(()).ok_or_else(|| &kept - open)
            });
        }

        let plan = self.command("cluster resume --yes");
        for &number in ahead {
            self.repeat_protection(number, &plan);
        }
    }

    fn has_reported(&self, number: usize, reports: &[String]) -> Result<(), String> {
        let Device { name, enforced, has_lost_nothing, .. } = &self.devices[number];
        let is_member = self.member(name).is_some_and(|member| member["reachable"] == true);
        let differs = !has_lost_nothing && *enforced != self.store.allows(name, &Probe::OWN);

        match is_member && (!differs || reports.iter().any(|report| report.contains(name))) {
            true => Ok(()),
            false => Err(format!(
                "nothing about {name} in {:#?}",
                self.last_check.as_ref().map(|check| &check.problems)
            )),
        }
    }

    fn repeat_protection(&mut self, number: usize, plan: &str) {
        let name = self.devices[number].name.clone();
        let given = self.devices[number].given.unwrap();
        self.store.names.entry(name.clone()).or_insert(Name::new(given));

        let opening = &self.store.allows(&name, &Probe::OWN) - &self.may_be_open[number];
        self.require(
            opening.is_empty() || plan.contains(&name),
            &format!("the plan does not show {opening:?} of {name}"),
        );
        self.may_be_open[number].extend(opening);

        self.script(&format!("protect {name} {} --yes --now", given.flags()));
        self.store.names.get_mut(&name).unwrap().settings = given;

        // A loss may take trust away, but never give it.
        let device = &mut self.devices[number];
        (device.last_step, device.is_forgotten) = (None, false);
        if !device.is_restricted {
            device.is_restricted = true;
            self.command(&format!("member restrict {name} --yes"));
        }
    }

    /// Runs the commands that admit a device.
    fn admit(&mut self, problems: &[String]) {
        let advice =
            Regex::new(r"cannot join as (\w+).*appliance ((member replace|token create).*)").unwrap();

        for found in problems.iter().filter_map(|problem| advice.captures(problem)) {
            let (name, line) = (&found[1], &found[2]);
            if &found[3] == "member replace" {
                // The command is refused until the server has noticed the end of the old member's connection.
                if self.member(name).is_none_or(|old| old["reachable"] != true) && self.is_new_advice(line) {
                    self.command(&format!("{line} --yes"));
                }
            } else if self.is_new_advice(&format!("{name} {line}")) {
                let token = self.token(line);
                let device = self.devices.iter().position(|device| device.name == name).unwrap();
                self.machines[device].node.set_argument("--token", &token);
            }
        }
    }

    /// Runs the commands for the hosts that keep their rules although the model has lost nothing, and for the names that no device has.
    fn clean_up(&mut self, problems: &[String]) {
        if problems.iter().any(|problem| problem.contains("cluster resume")) {
            self.command("cluster resume --yes");
        }

        let is_unused = |name: &&String| self.devices.iter().all(|device| device.name != **name);
        for name in Vec::from_iter(self.store.names.keys().filter(is_unused).cloned()) {
            if problems.iter().any(|problem| problem.contains(&name)) {
                self.command(&format!("member remove {name} --purge --yes"));
                self.store.names.remove(&name);
            }
        }
    }

    /// Runs a `token create`.
    pub(super) fn token(&mut self, line: &str) -> String {
        let shown = self.command(line);

        shown.split_whitespace().find(|word| word.starts_with("at1.")).unwrap().to_owned()
    }

    fn is_new_advice(&mut self, line: &str) -> bool {
        let is_new = self.followed.get(line).is_none_or(|last| last.elapsed() >= ADVICE_PAUSE);
        if is_new {
            self.followed.insert(line.to_owned(), Instant::now());
        }
        is_new
    }

    /// The problems of `cluster check`, without those that only concern devices which are off.
    fn problems(&mut self) -> Vec<String> {
        let problems = self.all_problems();
        let any_name = Regex::new(r"\bshop\d+\b").unwrap();
        let is_off = |name: &str| self.devices.iter().any(|device| device.name == name && !device.is_on);
        let is_expected = |problem: &String| {
            any_name.is_match(problem) && any_name.find_iter(problem).all(|name| is_off(name.as_str()))
        };

        problems.into_iter().filter(|problem| !is_expected(problem)).collect()
    }

    fn all_problems(&mut self) -> Vec<String> {
        let status = self.status();
        let state = |member: &Value| {
            json!([member["id"], member["reachable"], member["enforcement"], member["hostState"]])
        };
        let summary = json!([
            status["alarms"],
            Vec::from_iter(status["members"].as_array().unwrap().iter().map(state))
        ]);
        if let Some(last) = self
            .last_check
            .as_ref()
            .filter(|last| last.summary == summary && last.at.elapsed() < CHECK_LIFETIME)
        {
            return last.problems.clone();
        }

        let check = self.server.node.ctl(&["cluster", "check", "-o", "json"]);
        let result: Value = serde_json::from_str(&check.out).unwrap_or_default();
        let message = |problem: &Value| problem["message"].as_str().expect("a message").to_owned();
        let mut problems = match result["problems"].as_array() {
            Some(problems) => Vec::from_iter(problems.iter().map(message)),
            None => vec![check.err],
        };

        // A problem of several hosts has one item for each.
        problems.dedup();
        self.last_check = Some(Check { at: Instant::now(), summary, problems: problems.clone() });
        problems
    }

    /// How the fleet differs from the model, although `cluster check` finds no problem. The report of a device can be late.
    fn find_difference(&self) -> Option<String> {
        let status = self.status();

        for number in self.running() {
            let Device { name, is_restricted, .. } = &self.devices[number];
            let member = status["members"].as_array()?.iter().find(|member| member["name"] == *name);
            let enforces = |member: &Value| {
                let has_rules = member["enforcedRevision"].as_u64() >= status["policyRevision"].as_u64();
                member["reachable"] == true && member["enforcement"] == "Enforcing" && has_rules
            };
            if !member.is_some_and(enforces) || self.machines[number].history_hash() != status["historyHash"]
            {
                return Some(format!(
                    "cluster check finds no problem, but {name} does not follow the cluster"
                ));
            }

            let can_administer = self.machines[number].node.kubeconfig().exists();
            if member.is_some_and(|member| (member["restricted"] == true) != *is_restricted)
                || can_administer == *is_restricted
            {
                return Some(format!("{name} has other trust than a person has given to it"));
            }
        }

        for (number, open) in self.site.probe().iter().enumerate() {
            let expected = self.expected_with_server(number);
            let too_many = Vec::from_iter(
                Probe::OWN.iter().filter(|probe| open.contains(probe) && !expected.contains(probe)),
            );
            self.require(
                too_many.is_empty(),
                &format!("device {number} says that it enforces its rules, but {too_many:?} is open"),
            );

            if self.is_known_to_server(number) && *open != expected {
                return Some(format!("device {number} has {open:?} instead of {expected:?}"));
            }
        }

        // While a member is missing, the kernel admits everybody.
        let is_limited = self.store.limits_cluster_ports;
        (self.running().count() == DEVICES && self.site.is_peer_port_open() == is_limited)
            .then(|| "cluster-access has no effect".to_owned())
    }

    fn expected(&self, number: usize, probes: &[Probe]) -> Probes {
        self.store.allows(&self.devices[number].name, probes)
    }

    /// A device that is off keeps its rules in these tests. Before its first boot, it has none.
    fn expected_with_server(&self, number: usize) -> Probes {
        let device = &self.devices[number];
        let own = match device.given {
            None => Probe::OWN.into(),
            Some(_) if device.is_on && !device.is_ahead_of(&self.store) => self.expected(number, &Probe::OWN),
            Some(_) if device.has_lost_nothing && device.is_ahead_of(&self.store) => {
                &device.enforced | &self.expected(number, &Probe::OWN)
            }
            Some(_) => device.enforced.clone(),
        };

        let of_server = if self.is_known_to_server(number) {
            self.expected(number, &Probe::OF_SERVER)
        } else {
            Probe::OF_SERVER.into()
        };
        &own | &of_server
    }

    /// After a loss, the model does not say under which name the server knows the address of a device.
    fn is_known_to_server(&self, number: usize) -> bool {
        self.devices[number].given.is_some() && !self.devices[number].is_ahead_of(&self.store)
    }

    fn running(&self) -> std::vec::IntoIter<usize> {
        Vec::from_iter((0..DEVICES).filter(|device| self.devices[*device].is_on)).into_iter()
    }

    fn require(&self, condition: bool, complaint: &str) {
        assert!(condition, "{}\n\n{complaint}", self.diary.join("\n"));
    }
}
