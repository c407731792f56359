//! Runs commands on one site, and all checks after each of them.

use appliance_resources::protection::OBSERVE;
use appliance_tests::ctl::CommandOutput;
use appliance_tests::dns::{Record, Resolver, ask};
use appliance_tests::eventually::eventually;
use appliance_tests::rng::{Rng, seed};
use appliance_tests::typical_hosts::layout::{Layout, Service};
use appliance_tests::typical_hosts::probes::{Direction, Probe};
use appliance_tests::typical_hosts::{Outcome, Site};
use serde_json::{Value, json};

use super::commands::{Command, Generator, Intent, Snapshot};
use super::drops::Remedies;
use super::findings::{Findings, disagreement};
use super::queries::{Queries, items};
use super::round::{Packet, Round};
use super::rule::{Rule, UNNAMED};
use super::script::{Script, run_agreeing};
use super::shown::{Plan, Viewer};
use super::{drops, effects, guarantees, status, trace};

/// A query costs much more than a packet, so only this many probes are traced after each command.
const TRACES: usize = 200;

/// So many of them are also traced through the web page, and looked up in `drops`.
const LOOKUPS: usize = 10;

/// The DNS name of one machine.
const DOMAIN: &str = "peer.example";

struct Judge<'a> {
    site: &'a Site,
    node: &'a Queries,
    page: &'a Queries,
    rng: Rng,
    /// What the probes do now.
    outcomes: Vec<Outcome>,
    /// The status of all hosts after the last command.
    status: Value,
    remedies: Remedies,
    viewer: Viewer,
    findings: Findings,
}

/// Runs the `forms`, and then random commands until this number of probes is traced.
pub(super) fn run(layouts: Vec<Layout>, forms: fn(&mut Script<'_>), traces: usize) {
    let seed = seed();
    // Each site gets other commands from the same seed.
    let name = layouts[0].name;
    let rng = Rng::new(name.bytes().fold(seed, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into())));
    let mut site = Site::start(layouts);
    let other_tables = guarantees::other_tables(&site);
    let node = Queries::to_node(&site.nodes[0]);
    let page = Queries::to_page(&site.nodes[0], site.machine(name));
    let outcomes = vec![Outcome::Passed; site.probes.len()];
    let mut judge = Judge {
        site: &site,
        node: &node,
        page: &page,
        viewer: Viewer::new(rng.clone()),
        rng,
        outcomes,
        status: Value::Null,
        remedies: Remedies::new(),
        findings: Findings::default(),
    };
    let commands = traces.div_ceil(TRACES);
    site.wait_for_feature_level();
    judge.run_forms(forms);
    judge.run_commands(commands);
    let _resolver = judge.allow_by_name();

    let Judge { outcomes, mut findings, .. } = judge;
    guarantees::check_failures(&mut site, &outcomes, &mut findings);
    if guarantees::other_tables(&site) != other_tables {
        findings.add(vec![disagreement("another table has changed", guarantees::other_tables(&site))]);
    }
    eprintln!("{name}: {commands} commands, each with {} probes and {TRACES} traces", site.probes.len());
    // The logs of the nodes would hide the findings.
    drop(site);
    assert!(findings.is_empty(), "disagreements with APPLIANCE_SEED={seed}\n{findings}");
}

impl<'a> Judge<'a> {
    /// Leaves the site without policy again.
    fn run_forms(&mut self, forms: fn(&mut Script<'_>)) {
        let revision = self.read_status()["revision"].clone();
        let mut script = Script { site: self.site, rng: &mut self.rng, findings: &mut self.findings };
        forms(&mut script);

        script.run(&format!("rollback {revision}"));
        let expected: Vec<_> = self.site.probes.iter().map(|probe| (probe, Outcome::Passed)).collect();
        script.expect("a rollback to the start leaves a rule", &expected);
    }

    fn run_commands(&mut self, mut count: usize) {
        let mut generator = Generator::new(Rng::new(self.rng.below(u64::MAX)));
        let mut history = Vec::new();
        self.status = self.read_status();
        while count > 0 {
            let stored = self.outcomes.clone();
            history.push(Snapshot {
                revision: self.status["revision"].as_u64().expect("a revision"),
                outcomes: stored.clone(),
            });
            let command = if self.rng.percent(10) && !self.remedies.is_empty() {
                let (line, probe) = *self.rng.choose(&Vec::from_iter(&self.remedies));
                Command { line: format!("{line} --wait"), intent: Intent::Admit(probe.clone()) }
            } else {
                generator.next(self.site, &history, self.open_host())
            };
            let is_on_trial = self.run_command(&command);
            count -= 1;
            // A rollback does not restore local rules, and a site follows `protect` only after a second. So both end at once.
            let temporary = match self.rng.below(100) {
                0..15 => generator.local(self.site, &self.outcomes),
                15..55 if !is_on_trial => generator.for_site(self.site, &self.outcomes),
                _ => None,
            };
            if let Some((command, line)) = temporary {
                let intent = Intent::Restore(self.outcomes.clone());
                self.run_command(&command);
                self.run_command(&Command { line, intent });
                count = count.saturating_sub(2);
            }
            if is_on_trial {
                self.run_command(&generator.end_trial(&stored, &self.outcomes));
                count = count.saturating_sub(1);
            } else if let Intent::Ban(network) = command.intent {
                // A rollback does not restore bans, so no snapshot may have one.
                let line = format!("unblock {} --by jail --wait", network.addr());
                self.run_command(&Command { line, intent: Intent::Restore(stored) });
                count = count.saturating_sub(1);
            }
        }
        // The guarantees say little about an open host.
        if let Some(host) = self.open_host() {
            let line = format!("protect {} --yes --now --wait", host.name);
            self.run_command(&Command { line, intent: Intent::Protect(host.name) });
        }
    }

    /// Admits a lost probe by a DNS name. An incoming rule stays for the guarantees; an outgoing one admits nothing after a boot.
    fn allow_by_name(&mut self) -> Option<Resolver> {
        let direction = *self.rng.choose(&[Direction::Incoming, Direction::Outgoing]);
        let probe = self.lost_probe(direction).or_else(|| self.lost_probe(Direction::Incoming))?;
        let (hop, server) = (&probe.hops[0], Site::RESOLVER.into());
        let is_outgoing = hop.direction == Direction::Outgoing;
        let (rule, address) = Rule::for_domain(probe, hop, if is_outgoing { "*.example" } else { DOMAIN });
        let host = self.site.machine(hop.host);
        let resolver = Resolver::only_udp(host, &[server]);
        resolver.set(DOMAIN, Record::Fixed(vec![address]));

        let restore = Command {
            line: format!("{rule} --remove --wait"),
            intent: Intent::Restore(self.outcomes.clone()),
        };
        let command = Command {
            line: format!("{rule} --no-lookup --wait"),
            intent: Intent::Add { rule, rejects: false },
        };
        let output = self.ctl(&command.line);
        assert_eq!(host.inside(|| ask(server, DOMAIN, address.is_ipv6())), Some(address));

        // The node looks up the name of a client by itself, so the rule can be in force before it has the address.
        let mut script = Script { site: self.site, rng: &mut self.rng, findings: &mut self.findings };
        script.expect(format!("a DNS name admits nothing: {}", command.line), &[(probe, Outcome::Passed)]);
        self.check_after(&command, &output);
        if is_outgoing {
            self.check_after(&restore, &self.ctl(&restore.line));
        }
        Some(resolver)
    }

    /// A random one between a host and a machine without a node.
    /// The planner cannot warn of a rule or a block for the address of a name.
    fn lost_probe(&mut self, direction: Direction) -> Option<&'a Probe> {
        let round = Round::new(self.site, self.node, &self.outcomes, &self.outcomes);
        let lost = self.site.probes.iter().zip(&self.outcomes).filter(|(probe, outcome)| {
            let is_plain = matches!(&probe.hops[..], [hop] if hop.direction == direction)
                && !probe.destination.is_multicast()
                && !probe.is_broadcast();
            is_plain && **outcome != Outcome::Passed && probe.service != UNNAMED
        });

        let mut lost = Vec::from_iter(lost.map(|(probe, _)| probe));
        lost.sort_by_cached_key(|_| self.rng.below(u64::MAX));
        lost.into_iter().find(|probe| !trace::is_denied_on_purpose(&round, probe, probe.hops[0].host))
    }

    /// Returns whether the command has started a trial.
    fn run_command(&mut self, command: &Command) -> bool {
        let plan = Plan::of(self.site, &command.line);
        let round = self.check_after(command, &self.ctl(&command.line));
        self.viewer.check(&round, plan.as_ref(), &mut self.findings);

        // A rollback could not take back the advice to end a ban or a local rule.
        let has_ban = items(&self.status["blocks"]).any(|block| block.to_string().contains("jail"));
        if plan.is_some() && !round.is_on_trial && !has_ban {
            self.viewer.follow_advice(&round, plan.as_ref(), &mut self.findings);
        }
        round.is_on_trial
    }

    /// Sends the probes after a command, and compares them with the responses of the API.
    fn check_after(&mut self, Command { line, intent }: &Command, output: &CommandOutput) -> Round<'a> {
        let site = self.site;
        let warnings: String = output.err.lines().map(|line| format!("\n        {line}")).collect();
        self.findings.add_command(format!("{line}{warnings}"));
        if let Intent::Restore(expected) = intent {
            let kind = "an earlier policy is in force again, but has other verdicts";
            self.findings.add_lasting(|| guarantees::differences(site, expected, kind));
        }
        self.status = self.read_status();
        self.wait_for_addresses();

        let is_on_trial = self.status["trial"].is_object();
        let before = std::mem::replace(&mut self.outcomes, site.send(&site.probes));
        let round = Round { is_on_trial, ..Round::new(site, self.node, &before, &self.outcomes) };
        self.findings.add(guarantees::check_ssh(&round));
        self.check_statements(&round);
        if output.code == 0 {
            self.check_command(&round, intent, output);
        } else {
            self.findings.add(vec![disagreement("a command fails", &output.err)]);
        }
        round
    }

    fn check_statements(&mut self, round: &Round<'_>) {
        let sample = self.sample(&round.packets);
        let mut few: Vec<Packet<'_>> = sample.iter().step_by(TRACES.div_ceil(LOOKUPS)).copied().collect();
        // A random sample would seldom have the request of a DHCP client.
        few.extend(round.packets.iter().find(|packet| packet.probe.source().is_unspecified()));
        for (queries, mut packets) in [(self.node, sample), (self.page, few.clone())] {
            self.findings.add_lasting(|| trace::check(round, queries, &mut packets));
        }
        self.findings.add_lasting(|| trace::check_names(round));
        let queries = *self.rng.choose(&[self.node, self.page]);
        for host in self.site.layouts.iter().map(|host| host.name) {
            self.findings.add_lasting(|| status::check(round, queries, host));
        }

        self.remedies.clear();
        self.findings.add_lasting(|| drops::check(round, queries, &mut few, &mut self.remedies));
        // A rule for 0.0.0.0 also opens the uplinks, where no probe has that address.
        self.remedies.retain(|_, probe| probe.service != UNNAMED && !probe.source().is_unspecified());
    }

    fn check_command(&mut self, round: &Round<'_>, intent: &Intent, output: &CommandOutput) {
        // Each rule for a site says that it admits all machines there, which excuses nothing. Nor does another firewall,
        // or what stays beside the rule.
        let is_excuse = |line: &str| {
            line.contains("Warning:")
                && !line.contains("another firewall")
                && !line.contains("more than this rule")
                && !line.contains("does not cover the containers")
                && !line.contains("stands for the whole site")
        };
        self.findings.add_lasting(|| effects::check(round, intent, output.err.lines().any(is_excuse)));

        if let Intent::Observe(_) = intent {
            // Without ports, a second packet is no new connection.
            let is_new = |packet: &&Packet<'_>| {
                packet.has_opened() && !matches!(packet.probe.service, Service::Raw(..))
            };
            let mut opened = self.sample(&round.packets).iter().filter(is_new).copied().collect();
            self.findings.add_lasting(|| drops::check_observed(round, &mut opened));
        }
    }

    /// Different packets. Up to half of them are chosen because the command has changed their outcome.
    fn sample<'p>(&mut self, packets: &[Packet<'p>]) -> Vec<Packet<'p>> {
        let mut sample = packets.to_vec();
        sample.sort_by_cached_key(|packet| (packet.before == packet.now, self.rng.below(u64::MAX)));
        sample[TRACES / 2..].sort_by_cached_key(|_| self.rng.below(u64::MAX));
        sample[..TRACES].to_vec()
    }

    /// The status of all hosts, as soon as all of them answer and agree about the trial.
    fn read_status(&self) -> Value {
        let ask = || self.node.ask("exposures", &json!({"all": true})).unwrap_or_else(Value::from);
        eventually("all members to answer", ask, |status| {
            let is_current = |host: &Value| {
                host["answered"] == true && host["hostState"]["trial"] == status["trial"]["name"]
            };
            status.is_object() && items(&status["hosts"]).all(is_current)
        })
    }

    /// A host reports its addresses only once it has an endpoint. So the rules of other members can change after `--wait` has ended.
    fn wait_for_addresses(&self) {
        let [first, _, ..] = &self.site.nodes[..] else { return };
        let get = |path: &str| first.api().ask("GET", path, None).expect("a response").body;

        for host in items(&self.status["hosts"]).filter(|host| items(&host["endpoints"]).next().is_some()) {
            let name = host["name"].as_str().expect("a name");
            // A host behind NAT has no address that others could see.
            if self.site.layout(name).nat_address.is_none() {
                first.wait_for_addresses_of(name);
            }
        }

        // The API does not tell the revision of a report, so a later change serves as a marker.
        let marker = json!({"metadata": {"annotations": {"marker": self.status["revision"].to_string()}}});
        let path = format!("/apis/projectcalico.org/v3/nodes/{}", self.site.layouts[0].name);
        let written = first.api().ask("PATCH", &path, Some(&marker)).expect("a response").body;
        let version = written["metadata"]["resourceVersion"].as_str();
        let revision: u64 = version.and_then(|text| text.parse().ok()).expect("a revision");

        let has_marker = |member: &Value| member["enforcedRevision"].as_u64() >= Some(revision);
        eventually(
            "all members to enforce the addresses",
            || get("/cluster/status"),
            |status| status["members"].as_array().is_some_and(|members| members.iter().all(has_marker)),
        );
    }

    /// A host that is unprotected or observed. The endpoints say so at once, so the commands do not depend on the time of a report.
    fn open_host(&self) -> Option<&'a Layout> {
        let is_observed = |endpoint: &Value| endpoint["labels"].get(OBSERVE).is_some();
        let open = items(&self.status["hosts"]).find(|host| items(&host["endpoints"]).all(is_observed))?;
        Some(self.site.layout(open["name"].as_str()?))
    }

    fn ctl(&self, line: &str) -> CommandOutput {
        run_agreeing(self.site, &line.split(' ').collect::<Vec<_>>())
    }
}
