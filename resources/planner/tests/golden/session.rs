//! The steps of a case. This file has the role of the node: it gathers the facts for a request, plans it, and stores the plan.

use std::collections::{BTreeMap, BTreeSet};

use appliance_analysis::effects;
use appliance_planner::as_command::{self, Change, Line};
use appliance_planner::facts::{Download, Facts, Past};
use appliance_planner::handover::limit::SingleHost;
use appliance_planner::handover::merge;
use appliance_planner::list::List;
use appliance_planner::nets::NetSet;
use appliance_planner::never_block::Remainder;
use appliance_planner::plan::{ObjectPlan, Operation};
use appliance_planner::protect::SshSearch;
use appliance_planner::request::{Defaults, Need, Request, token_protection};
use appliance_planner::rollback::Rollback;
use appliance_planner::rule::periods;
use appliance_planner::unattended;
use appliance_planner::{list_file, list_source, local, sites};
use appliance_resources::command::{Command, CommandSpec, ProtectSpec};
use appliance_resources::expiry::Time;
use appliance_resources::protection::configuration_key;
use appliance_resources::{AnyResource, Kind, ListSourceSpec, Node, ObjectMeta, ResourceKey, yaml};
use serde_json::{Value, json};

use crate::cluster::{Changes, Cluster, Objects};
use crate::host::Host;
use crate::script::Session;
use crate::{command_line, print};

/// The time at which each case begins: 2027-01-01T12:00:00Z.
const START: Time = Time(1_798_804_800);

/// Upper limit for a download.
const DOWNLOAD_BYTES_MAX: usize = 1024 * 1024;

#[derive(Default)]
pub(crate) struct PlannerSession {
    case: Case,
    /// The fields of all commands that have got a plan, such as `allow` and `allow.from`.
    pub(crate) planned_fields: BTreeSet<String>,
}

#[derive(Default)]
struct Case {
    cluster: Cluster,
    now: Time,
    /// The host at whose socket the commands arrive.
    socket: Option<String>,
    /// The port of the user's SSH session on that host.
    ssh_session: Option<u16>,
    /// The objects that `--local` has written on that host.
    local: Objects,
    /// The file at each URL.
    downloads: BTreeMap<String, String>,
    /// The output of the last `export`.
    exported: String,
    /// The objects that a host has taken from its own cluster.
    brought: Vec<AnyResource>,
}

impl Session for PlannerSession {
    fn reset(&mut self) {
        self.case = Case { now: START, ..Case::default() };
    }

    fn run(&mut self, verb: &str, arguments: &str, body: &str) -> Result<Vec<String>, String> {
        let spec = match verb {
            "api" => yaml::to_value(&format!("{arguments}\n{body}")).unwrap(),
            "export" => json!({"export": true}),
            "sync" => command_line::parse_sync(arguments, body),
            "sync-export" => command_line::parse_sync(arguments, &self.case.exported),
            _ if ["undo", "cluster-access", "never-block", "port-forward"].contains(&verb)
                || command_line::spec_schema()[verb].is_object() =>
            {
                command_line::parse(verb, arguments)
            }
            _ => return self.case.other_step(verb, arguments, body),
        };

        let output = self.case.command(&spec)?;
        for (command, options) in spec.as_object().unwrap() {
            let options = options.as_object().into_iter().flatten();
            self.planned_fields.insert(command.clone());
            self.planned_fields.extend(options.map(|(option, _)| format!("{command}.{option}")));
        }
        Ok(output)
    }
}

impl PlannerSession {
    /// Only plans a command.
    pub(crate) fn plan(&self, verb: &str, arguments: &str) -> ObjectPlan {
        let spec = decode(&command_line::parse(verb, arguments)).unwrap();

        self.case.plan(&spec, &self.case.cluster).unwrap()
    }
}

impl Case {
    /// Plans a command, and applies the plan to the store, the trial or the local objects.
    fn command(&mut self, spec: &Value) -> Result<Vec<String>, String> {
        let spec = decode(spec)?;
        let mut cluster = self.cluster.clone();
        if spec.local {
            cluster.objects.extend(self.local.clone());
        }

        let plan = self.plan(&spec, &cluster)?;
        let mut status = plan.status(false);
        if self.parse(&spec)?.can_have_side_effects() {
            status.warn(effects::warnings(
                &cluster.policy(self.now),
                effects::Change::of_plan(&plan),
                &|| true,
            ));
        }

        let changes = checked_changes(&plan, &cluster.objects)?;
        let mut output = [print::statements(&status), print::steps(&plan, &cluster.objects)].concat();

        if spec.export {
            self.exported = plan.exported.join("\n");
        } else if spec.local {
            let keys: Vec<ResourceKey> = self.local.keys().chain(changes.keys()).cloned().collect();
            cluster.commit(changes);
            self.local = keys.iter().filter_map(|key| cluster.objects.remove_entry(key)).collect();
        } else if spec.trial.is_some() {
            self.cluster.on_trial = changes;
        } else {
            output.extend(self.store(changes));
        }
        Ok(output)
    }

    fn plan(&self, spec: &CommandSpec, cluster: &Cluster) -> Result<ObjectPlan, String> {
        let request = self.parse(spec)?;
        request
            .plan(cluster, &self.gather(spec, request.needs()))
            .map_err(|error| error.into_message().to_string())
    }

    fn parse(&self, spec: &CommandSpec) -> Result<Request, String> {
        Request::parse(spec, Defaults { host: self.socket.as_deref(), now: self.now })
            .map_err(|error| error.into_message().to_string())
    }

    fn gather(&self, spec: &CommandSpec, needs: Vec<Need<'_>>) -> Facts {
        let own_host = || self.socket.as_ref().and_then(|name| Host::named(name).as_own_host(name));

        let mut facts =
            Facts { is_trial: spec.trial.is_some(), local_for: local::duration(spec), ..Facts::at(self.now) };
        for need in needs {
            match need {
                Need::Hosts(protect) => {
                    facts.hosts = self.ssh_searches();
                    facts.hosts.retain(|name, _| protect.named.is_empty() || protect.named.contains(name));
                }
                Need::Members(_) => facts.hosts = self.ssh_searches(),
                Need::OwnHost => facts.own_host = own_host(),
                Need::LocalRules if self.local.is_empty() => {}
                Need::LocalRules => facts.with_local_rules.extend(self.socket.clone()),
                Need::UsedPorts(_) => {
                    facts.own_host = own_host();
                    facts.forwarding_hosts = self.ssh_searches();
                    facts.cluster_ports = [2380, 6443].into();
                }
                Need::Past(rollback) => facts.past = self.read_past(rollback),
                Need::FirstDownload(_, list)
                    if self.list_source(&list.name).is_some_and(|stored| list.follows(&stored)) => {}
                Need::Download(list) | Need::FirstDownload(_, list) => {
                    facts.downloads.insert(list.name.clone(), self.download(list));
                }
            }
        }
        facts
    }

    fn ssh_searches(&self) -> BTreeMap<String, SshSearch> {
        let search = |name: &String| {
            let is_local = self.socket.as_ref() == Some(name);
            let session = if is_local { self.ssh_session } else { None };
            (name.clone(), Host::named(name).ssh_search(session))
        };
        self.cluster.members.keys().map(search).collect()
    }

    fn list_source(&self, list: &str) -> Option<ListSourceSpec> {
        match self.cluster.objects.get(&list_source::key(list)) {
            Some(AnyResource::ListSource(source)) => Some(source.spec.clone()),
            _ => None,
        }
    }

    /// Without a stored source, `refresh` gets no addresses, as if the source was deleted during the download.
    fn download(&self, list: &List) -> Download {
        let spec = list.new_source().cloned().or(self.list_source(&list.name)).unwrap_or_default();

        let mut nets = BTreeSet::new();
        for url in &spec.urls {
            let file = self.downloads.get(url).unwrap_or_else(|| panic!("no step serves {url}"));
            nets.extend(
                list_file::parse(file.as_bytes(), DOWNLOAD_BYTES_MAX, list_file::BadLines::Refuse)
                    .unwrap()
                    .nets,
            );
        }
        Download { spec, nets: Vec::from_iter(nets) }
    }

    fn read_past(&self, rollback: &Rollback) -> Past {
        let mut past = Past::default();
        if let Some(undone) = rollback.undone() {
            past.undone.extend(self.cluster.changed_by(undone));
        }

        let keys = rollback.keys(&past.undone);
        for (key, object) in &self.cluster.history[rollback.revision as usize] {
            let is_wanted = keys.as_ref().map_or(object.ban().is_none(), |keys| keys.contains(key));
            if is_wanted && Kind::POLICY.contains(&key.kind) {
                past.objects.extend(self.corrected(object.clone()));
            }
        }
        past
    }

    /// An object with the present addresses of its sites, and without the networks that are never blocked.
    fn corrected(&self, mut object: AnyResource) -> Option<AnyResource> {
        sites::refresh(&self.cluster, &mut object).unwrap();

        let never = self.cluster.objects.values().flat_map(|object| match object {
            AnyResource::SafetySettings(settings) => settings.spec.never_blocked(),
            _ => Vec::new(),
        });
        match Remainder::of(&object, &NetSet::new(never.collect())) {
            Remainder::Unaffected | Remainder::Conflict(_) => Some(object),
            Remainder::Part(rest) => Some(*rest),
            Remainder::Nothing => None,
        }
    }

    /// Commits the changes, if there are any, and returns the line with the revision.
    fn store(&mut self, changes: Changes) -> Option<String> {
        if changes.is_empty() {
            return None;
        }

        self.cluster.commit(changes);
        let revision = self.cluster.revision();
        Some(match self.sync_of_export() {
            Ok(changed) if changed.is_empty() => format!("revision {revision}"),
            Ok(changed) => {
                format!("revision {revision}, but a sync of its export changes {}", changed.join(", "))
            }
            Err(why) => format!("revision {revision}, but a sync of its export is refused: {why}"),
        })
    }

    /// The objects that a `sync` of an `export` would change. There should be none in any state.
    fn sync_of_export(&self) -> Result<Vec<String>, String> {
        let export = self.plan(&CommandSpec { export: true, ..CommandSpec::default() }, &self.cluster)?;
        let spec = decode(&command_line::parse_sync("", &export.exported.join("\n")))?;
        if spec.sync.as_ref().is_some_and(|sync| sync.lines.is_empty()) {
            return Ok(Vec::new());
        }

        let sync = self.plan(&spec, &self.cluster)?;
        Ok(sync.changes().map(|step| print::name(&step.key)).collect())
    }

    /// Runs a step that is no command of the API.
    fn other_step(&mut self, verb: &str, arguments: &str, body: &str) -> Result<Vec<String>, String> {
        let (first, rest) = arguments.split_once(' ').unwrap_or((arguments, ""));
        match verb {
            "members" => self.add_members(arguments),

            "socket" => self.socket = Some(first.to_owned()).filter(|name| name != "none"),
            "ssh-session" => self.ssh_session = Some(first.parse().unwrap()),
            "wait" => self.now.0 += command_line::seconds(first),
            "clock" => self.now = first.parse().unwrap(),
            "serve" => {
                let file = command_line::words(rest).join(",").replace(',', "\n");
                self.downloads.insert(first.to_owned(), file);
            }
            "apply" => {
                let key = self.find(first);
                let object = self.cluster.patched(&key, &yaml::to_value(&format!("{rest}\n{body}")).unwrap());
                object.validate().map_err(|errors| errors.to_string())?;
                self.cluster.commit([(key, Some(object))].into());
            }
            "delete" => self.cluster.commit([(self.find(first), None)].into()),
            "join" | "follow-ssh" => return self.join(verb, first, rest),
            "pack" => self.pack(first),
            "hand-over" => return self.hand_over(first),
            "leader" => return Ok(self.run_tasks_of_leader()),
            "history" => return Ok(self.history(first.parse().unwrap())),
            _ => panic!("there is no step {verb}"),
        }
        Ok(Vec::new())
    }

    /// The first member of a case gets the socket.
    fn add_members(&mut self, names: &str) {
        let mut nodes = Changes::new();
        for name in names.split(' ') {
            let node = AnyResource::from(self.add_member(name));
            nodes.insert(node.key(), Some(node));
            self.socket.get_or_insert(name.to_owned());
        }
        self.cluster.commit(nodes);
    }

    fn add_member(&mut self, name: &str) -> Node {
        let revision = self.cluster.revision() + 1;
        self.cluster.members.entry(name.to_owned()).or_insert(revision);

        let metadata = ObjectMeta { labels: Host::named(name).labels.clone(), ..ObjectMeta::named(name) };
        Node { metadata, ..Node::default() }
    }

    /// Parses `KIND/NAME`. With `*` at its end, the name is that of the only stored object with this beginning.
    fn find(&self, text: &str) -> ResourceKey {
        let key = command_line::key(text);
        let Some(prefix) = key.name.strip_suffix('*') else { return key };

        let keys = self.cluster.objects.keys();
        let found: Vec<_> = keys.filter(|one| one.kind == key.kind && one.name.starts_with(prefix)).collect();
        assert_eq!(found.len(), 1, "{text} must match one object");
        found[0].clone()
    }

    /// Plans a join with a labelled token, or the later search for the SSH ports of that host.
    fn join(&mut self, verb: &str, host: &str, flags: &str) -> Result<Vec<String>, String> {
        let spec = decode(&command_line::parse("protect", flags))?.protect.unwrap();
        let ports = spec.ssh_ports.iter().copied().collect();
        let plan = if verb == "join" {
            let node = self.add_member(host);
            let of_token = ProtectSpec { hosts: None, ssh_ports: Vec::new(), ..spec.clone() };
            token_protection(&of_token)
                .and_then(|protect| unattended::join(&self.cluster, node, protect, &ports, self.now))
        } else {
            unattended::follow_ssh(&self.cluster, host, &ports)
        };
        let plan = plan.map_err(|error| error.into_message().to_string())?;

        let mut output =
            [print::statements(&plan.status(false)), print::steps(&plan, &self.cluster.objects)].concat();
        output.extend(self.store(checked_changes(&plan, &self.cluster.objects)?));
        Ok(output)
    }

    /// Prepares the objects of a single host for `join --keep-rules`, and continues with an empty cluster.
    fn pack(&mut self, host: &str) {
        let built_in = Cluster::default().objects;
        let mut objects = Vec::from_iter(std::mem::take(&mut self.cluster).objects.into_values());
        objects.retain(|object| !built_in.contains_key(&object.key()));

        let single =
            SingleHost { cluster: "1", old_name: host, new_name: host, objects: &objects, bans: &[] };
        self.brought = single.handover().objects;
    }

    /// Stores the packed objects, and prints what `export` then says about the host.
    fn hand_over(&mut self, host: &str) -> Result<Vec<String>, String> {
        let overruled = merge::overruled(&self.cluster, host, &self.brought).unwrap();
        let mut output = Vec::from_iter(overruled.iter().map(|sentence| format!("warning: {sentence}")));

        let plan = merge::plan(&self.cluster, host, &self.brought).unwrap();
        self.cluster.commit(checked_changes(&plan, &self.cluster.objects)?);
        let again = merge::plan(&self.cluster, host, &self.brought).unwrap();
        assert!(!again.is_change(), "a repeated handover changes {:?}", Vec::from_iter(again.changes()));

        let export = self.plan(&decode(&json!({"export": true}))?, &self.cluster)?;
        output.extend(export.exported.into_iter().filter(|line| line.contains(host)));

        let settings = self.cluster.objects[&configuration_key(host)].to_value();
        output.push(format!("failsafe {}", print::flow(&settings["spec"]["failsafeInboundHostPorts"])));
        Ok(output)
    }

    /// Removes what has ended, and corrects the stored blocks and sites.
    fn run_tasks_of_leader(&mut self) -> Vec<String> {
        let mut output = Vec::new();
        let mut changes = Changes::new();
        for (key, stored) in &self.cluster.objects {
            let mut next = self.corrected(stored.clone());
            if periods::next_end(stored).is_some_and(|end| end <= self.now) {
                next = next.and_then(|object| periods::remainder(object, self.now));
            }

            if next.as_ref() != Some(stored) {
                output.extend(print::change(key, Some(stored), next.as_ref()));
                changes.insert(key.clone(), next);
            }
        }

        output.push(self.store(changes).unwrap_or("no change".to_owned()));
        output
    }

    /// The commands that the history shows for a revision.
    fn history(&self, revision: u64) -> Vec<String> {
        let change = |key: ResourceKey| {
            let before = self.cluster.history[revision as usize - 1].get(&key);
            let after = self.cluster.history[revision as usize].get(&key);
            Change {
                key,
                existed: before.is_some(),
                exists: after.is_some(),
                before: before.and_then(Line::of),
                after: after.and_then(Line::of),
            }
        };
        as_command::commands(self.cluster.changed_by(revision).into_iter().map(change).collect(), self.now)
    }
}

/// Checks the JSON of a command against the schema, as the server does.
fn decode(spec: &Value) -> Result<CommandSpec, String> {
    let command = json!({"apiVersion": "appliance/v1", "kind": "Command", "spec": spec});
    Ok(Command::from_value(command)?.spec)
}

/// The changes of a plan. Each object must have one step with its stored version, and the store refuses an invalid one.
fn checked_changes(plan: &ObjectPlan, stored: &Objects) -> Result<Changes, String> {
    let mut keys = BTreeSet::new();
    let mut changes = Changes::new();
    for step in plan.steps() {
        let key = &step.key;
        let version = stored.get(key).and_then(|object| object.meta().resource_version.as_deref());
        assert_eq!(
            step.version.to_string(),
            version.unwrap_or("0"),
            "the step for {key} has another version"
        );
        assert!(keys.insert(key), "the plan has two steps for {key}");

        match &step.operation {
            Operation::Put(object) => {
                object.validate().map_err(|errors| format!("the plan has the invalid {key}: {errors}"))?;
                changes.insert(key.clone(), Some(object.clone()));
            }
            Operation::Delete => {
                changes.insert(key.clone(), None);
            }
            Operation::Keep(_) | Operation::Read => {}
        }
    }
    Ok(changes)
}
