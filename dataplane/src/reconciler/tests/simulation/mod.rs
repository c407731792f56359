//! The controller without its task: commands become events, and `host` answers the requests. Time passes only in `wait`.
//!
//! The commands of one line are separated by commas. As in the task, inputs in a row are one batch, and each other event has its own.
//!
//! | command | meaning |
//! |---|---|
//! | `saved off`, `none`, `current`, `outdated` | the node saves nothing, or has no script, the last ruleset, or an earlier one |
//! | `kernel missing`, `saved`, `stand-ins`, `edited`, `emptied` | the table at the start, compared with the saved script |
//! | `start`, `stop` | a new process starts, or it is stopped |
//! | `enforcing` | `start, interfaces, allow 8001, sync`, without output |
//! | `allow PORT`, `staged`, `audit-interval TIME`, `ban ADDRESS`, `other` | one write to the store. The last does not concern this host |
//! | `sync`, `sync REVISION`, `hold`, `too-old`, `keep-bans` | the other inputs |
//! | `trial NAME PORT`, `confirm NAME PORT`, `abort NAME` | a trial of one minute that allows this port instead, and its end |
//! | `live-trace start`, `live-trace stop` | the commands of a live trace |
//! | `interfaces`, `member ADDRESS`, `local TIME`, `nat`, `learner`, `addresses`, `module` | the other sources of rules |
//! | `foreign` | another process changes the table |
//! | `wait TIME`, `suspend TIME` | time passes |
//! | `next REQUEST RESULT` | the next such request has this result instead of the usual one |
//! | `finish-audit` | the result of an audit that was `late` arrives |

mod host;

use std::time::Duration;

use appliance_resources::AnyResource;
use appliance_resources::blocks::ban::Ban;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::packet::live_trace::TraceCommand;
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::host::Host;
use super::interfaces;
use crate::local_rules::LocalObject;
use crate::policy::Update;
use crate::reconciler::Input;
use crate::reconciler::controller::{ChangedBy, Controller, Event, Now};
use crate::rule_renderer::RenderOptions;
use crate::rule_renderer::golden_case::updates;
use crate::trial::{Trial, TrialChange};

const TRIAL_DURATION: Duration = Duration::from_secs(60);

const ENDPOINT: &str = "{apiVersion: projectcalico.org/v3, kind: HostEndpoint, metadata: {name: e}, \
                        spec: {node: here, interfaceName: eth0}}";

pub(super) struct Simulation {
    controller: Controller,
    host: Host,
    revision: u64,
    started: Instant,
    now: Instant,
    suspended: Duration,
    /// Whether the controller has had an event since the last end of a batch.
    is_in_batch: bool,
}

impl Simulation {
    pub(super) fn new() -> Simulation {
        let now = Instant::now();
        Simulation {
            controller: Controller::new("here", RenderOptions::default(), false),
            host: Host::default(),
            revision: 0,
            started: now,
            now,
            suspended: Duration::ZERO,
            is_in_batch: false,
        }
    }

    /// Runs a line of commands, and returns the actions.
    pub(super) fn run(&mut self, commands: &str) -> String {
        for command in commands.split(", ") {
            self.run_command(&Vec::from_iter(command.split(' ')));
        }
        self.end_batch();
        self.host.take_output()
    }

    pub(super) fn has_unused_results(&self) -> bool {
        !self.host.results.is_empty()
    }

    pub(super) fn forget_results(&mut self) {
        self.host.results.clear();
    }

    pub(super) fn assert_settled(&self) {
        self.host.assert_settled(self.revision);
    }

    fn run_command(&mut self, words: &[&str]) {
        match *words {
            ["saved", files] => self.host.files = (files != "off").then(|| files.to_owned()),
            ["kernel", table] => self.host.table_at_start = table.to_owned(),
            ["next", request, result] => self.host.results.push((request.to_owned(), result.to_owned())),
            ["start"] => self.start(),
            ["enforcing"] => drop(self.run("start, interfaces, allow 8001, sync")),
            ["stop"] => {
                self.end_batch();
                [Event::Stopping, Event::Stopped].into_iter().for_each(|event| self.feed(event));
                self.is_in_batch = false;
            }
            ["wait", time] => self.wait(duration(time)),
            ["suspend", time] => {
                self.suspended += duration(time);
                self.is_in_batch = true;
            }
            ["nat"] => {
                self.host.nat.is_draining ^= true;
                self.is_in_batch = true;
            }
            _ => match self.event(words) {
                input @ Event::Input(_) => self.feed(input),
                event => {
                    self.end_batch();
                    self.feed(event);
                    self.end_batch();
                }
            },
        }
    }

    fn event(&mut self, words: &[&str]) -> Event {
        match *words {
            ["interfaces"] => {
                self.host.knows_interfaces = true;
                Event::Interfaces(interfaces(&["eth0"]).unwrap())
            }
            ["member", address] => {
                let member = format!("{address}:2380").parse().unwrap();
                Event::AlwaysOpen(AlwaysOpen::for_node([].into(), [member].into()))
            }
            ["local", time] => {
                let object = resource(&policy("local", "9000"));
                let local =
                    LocalObject { object, ends: self.now + duration(time), timer: 1, description: None };
                Event::LocalRules([(local.object.key(), local)].into())
            }
            ["learner"] => Event::LearnerChanged,
            ["addresses"] => Event::AddressesChanged,
            ["module"] => Event::ModuleArrived,
            ["foreign"] => Event::ForeignChange(ChangedBy::Process("nft".to_owned())),
            ["finish-audit"] => self.host.late_audit.take().expect("a late audit"),
            _ => Event::Input(self.input(words)),
        }
    }

    fn input(&mut self, words: &[&str]) -> Input {
        match *words {
            ["allow", port] => self.allow(port, None),
            ["other"] => self.write("", None),
            ["staged"] => self.write(&policy("s", "9001").replace("kind: ", "kind: Staged"), None),
            ["audit-interval", time] => {
                let kind =
                    "apiVersion: projectcalico.org/v3, kind: FelixConfiguration, metadata: {name: default}";
                self.write(&format!("{{{kind}, spec: {{nftablesRefreshInterval: {time}}}}}"), None)
            }
            ["ban", address] => {
                self.revision += 1;
                let ban = Ban { net: format!("{address}/32").parse().unwrap(), end: None };
                let update = Update::Ban { name: format!("block-{address}.abcdef"), ban };
                Input::TimedBans { revision: self.revision, updates: vec![update] }
            }
            ["sync", ref revision @ ..] => {
                self.revision = revision.first().map_or(self.revision, |revision| revision.parse().unwrap());
                self.host.is_in_sync = true;
                Input::InSync { revision: self.revision }
            }
            ["hold"] => Input::Hold(Box::default()),
            ["too-old"] => Input::TooOld,
            ["keep-bans"] => Input::KeepBans(true),
            ["trial", name, port] => {
                let put = vec![resource(&policy("web", port))];
                let revision = self.revision + 1;
                let trial = Trial {
                    name: name.to_owned(),
                    revision,
                    put,
                    delete: Vec::new(),
                    duration: TRIAL_DURATION,
                };
                self.write("", Some(TrialChange::Started(Box::new(trial))))
            }
            ["confirm", name, port] => {
                self.allow(port, Some(TrialChange::Confirmed { name: name.to_owned() }))
            }
            ["abort", name] => self.write("", Some(TrialChange::Ended { name: name.to_owned() })),
            ["live-trace", verb] => {
                let start = TraceCommand::Start { flows: Vec::new(), duration: TRIAL_DURATION };
                let command = if verb == "start" { start } else { TraceCommand::Stop };
                Input::LiveTrace { id: 1, command, reply: mpsc::channel(1).0 }
            }
            _ => panic!("unknown command {words:?}"),
        }
    }

    fn allow(&mut self, port: &str, trial: Option<TrialChange>) -> Input {
        self.host.allowed_port = port.parse().ok();
        self.write(&format!("{ENDPOINT}\n---\n{}", policy("web", port)), trial)
    }

    fn write(&mut self, yaml: &str, trial: Option<TrialChange>) -> Input {
        self.revision += 1;
        Input::Updates { revision: self.revision, updates: updates(yaml), trials: Vec::from_iter(trial) }
    }

    fn start(&mut self) {
        self.controller = Controller::new("here", RenderOptions::default(), self.host.files.is_some());
        self.host.restart();
        (self.revision, self.started) = (0, self.now);

        self.feed(Event::Started);
    }

    /// Lets the timers expire, and prints each with the time since the start.
    fn wait(&mut self, time: Duration) {
        self.end_batch();

        let end = self.now + time;
        while let Some((at, timer)) = self.controller.next_timer(self.clocks()).filter(|(at, _)| *at <= end) {
            self.now = self.now.max(at);
            self.host.print(format!("at {:?}: {timer:?} timer", self.now - self.started));
            self.feed(Event::Timer(timer));
            self.end_batch();
        }
        self.now = end;
    }

    fn end_batch(&mut self) {
        if self.is_in_batch {
            self.feed(Event::BatchEnded);
            self.is_in_batch = false;
        }
    }

    fn feed(&mut self, event: Event) {
        self.is_in_batch = true;

        let mut next = Some(event);
        while let Some(event) = next.take() {
            for action in self.controller.step(event, self.clocks()) {
                assert!(next.is_none(), "an action follows a request");
                next = self.host.perform(action, self.controller.table());
            }
        }
    }

    fn clocks(&self) -> Now {
        Now::new(self.now, self.suspended, Duration::ZERO)
    }
}

/// The rule that logs needs a module, so a saved script has stand-ins.
fn policy(name: &str, port: &str) -> String {
    let rules =
        format!("[{{action: Log}}, {{action: Allow, protocol: TCP, destination: {{ports: [{port}]}}}}]");
    format!(
        "{{apiVersion: projectcalico.org/v3, kind: GlobalNetworkPolicy, metadata: {{name: {name}}}, spec: {{ingress: {rules}}}}}"
    )
}

fn resource(yaml: &str) -> AnyResource {
    let Some(Update::Set(resource)) = updates(yaml).pop() else { panic!("no object in {yaml}") };
    *resource
}

fn duration(text: &str) -> Duration {
    match text.strip_suffix("ms") {
        Some(milliseconds) => Duration::from_millis(milliseconds.parse().unwrap()),
        None => Duration::from_secs(text.strip_suffix('s').expect("a unit").parse().unwrap()),
    }
}
