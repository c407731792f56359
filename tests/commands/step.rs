//! The steps of a sequence, and their command lines. There are few hosts, ports and labels, so that commands often meet.

use std::fmt;
use std::net::IpAddr;

/// A host, or the address of another machine.
pub(crate) type Machine = &'static str;

pub(crate) const HOSTS: [Machine; 3] = ["host1", "host2", "host3"];
pub(crate) const OFFICE: Machine = "198.51.100.1";
pub(crate) const STRANGER: Machine = "203.0.113.1";
/// The public addresses of sites.
pub(crate) const ROUTERS: [Machine; 2] = ["192.0.2.1", "192.0.2.2"];
pub(crate) const ROLES: [&str; 2] = ["web", "db"];
pub(crate) const SSH: u16 = 22;
pub(crate) const WEB: u16 = 80;
pub(crate) const DATABASE: u16 = 5432;
pub(crate) const PORTS: [u16; 3] = [SSH, WEB, DATABASE];

/// The DNS names of the office and of the stranger, and a pattern for both.
pub(crate) const DOMAINS: [&str; 3] = ["office.example", "stranger.example", "*.example"];

/// The interfaces of each host.
pub(crate) const PUBLIC: &str = "eth0";
pub(crate) const VPN: &str = "wg0";

/// The user with the role operator. The others are administrators.
pub(crate) const OPERATOR: &str = "operator";
/// Root at the socket of the first host.
pub(crate) const AT_HOST: &str = "at-host";
pub(crate) const USERS: [&str; 4] = ["root", "admin", OPERATOR, AT_HOST];

pub(crate) fn address(machine: Machine) -> IpAddr {
    machine.replace("host", "10.0.0.").parse().expect("an address")
}

pub(crate) fn domain(machine: Machine) -> Option<&'static str> {
    [OFFICE, STRANGER].into_iter().zip(DOMAINS).find(|(other, _)| *other == machine).map(|(_, name)| name)
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Run(Command),
    /// Runs a command, and repeats it if it succeeds.
    Twice(Command),
    /// Two users run their commands at the same time.
    Together(Command, Command),
    /// An hour passes, so the open trial ends. The leader may be late with deleting what has expired.
    Wait {
        cleans_up: bool,
    },
    /// The cluster sees a host behind this NAT router.
    Move {
        host: Machine,
        router: Machine,
    },
    RequireTrial,
    /// Stores the PolicyTest that the stranger reaches no database.
    AddTest,
    Save,
    Restore,
}

#[derive(Clone, Debug)]
pub(crate) struct Command {
    pub(crate) user: &'static str,
    pub(crate) action: Action,
    pub(crate) on_trial: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Action {
    Protect(Protect),
    Unprotect(Machine),
    /// `option` is the limit of an allow. For a deny, it means that the rule rejects. 0 turns the option off.
    Add {
        rule: Rule,
        option: Option<u32>,
        hours: Option<usize>,
    },
    Remove(Rule),
    /// With `--local` on the first host. It lasts longer than a sequence.
    LocalRule {
        rule: Rule,
        removes: bool,
    },
    LocalBlock {
        machine: Machine,
        removes: bool,
    },
    Block {
        machine: Machine,
        as_list: bool,
        hours: Option<usize>,
    },
    Unblock(Machine),
    /// A block that a program owns.
    Ban {
        machine: Machine,
        hours: Option<usize>,
    },
    Unban(Machine),
    Label {
        host: Machine,
        role: &'static str,
        at_node: bool,
    },
    /// Applies a folder that has some of two policies.
    Prune {
        denies_web: bool,
        allows_database: bool,
    },
    /// Goes back by some steps.
    Rollback {
        steps: usize,
        only: Option<Machine>,
    },
    Confirm,
    Abort,
    Join {
        host: Machine,
        role: Option<&'static str>,
    },
    /// The two writes of `leave`: this one removes the member, and the next one its Node.
    Leave(Machine),
    DeleteNode(Machine),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Protect {
    pub(crate) host: Machine,
    pub(crate) role: Option<&'static str>,
    pub(crate) outgoing: Option<&'static str>,
    pub(crate) ssh_from: Option<Machine>,
    pub(crate) ssh_on: Option<&'static str>,
    pub(crate) forward: Option<&'static str>,
    pub(crate) allow: Option<u16>,
    pub(crate) observe: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rule {
    pub(crate) allows: bool,
    pub(crate) way: Way,
    /// The pattern of the interfaces that lead to `other`.
    pub(crate) on: Option<&'static str>,
    /// `None` for all ports.
    pub(crate) port: Option<u16>,
    /// The hosts that enforce it.
    pub(crate) own: Who,
    pub(crate) other: Who,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Way {
    In,
    Out,
    Forwarded,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Who {
    Anybody,
    All,
    Role(&'static str),
    One(Machine),
    SiteOf(Machine),
    /// One of [`DOMAINS`].
    Domain(&'static str),
}

impl Command {
    /// The arguments of `ctl`. The judge replaces `REVISION` and `TRIAL`.
    pub(crate) fn line(&self) -> String {
        let ending = match (self.on_trial, &self.action) {
            (true, _) => " --confirm 10m --detach",
            (false, Action::Rollback { .. }) => " --now",
            (false, _) => "",
        };
        self.action.line() + ending
    }

    /// The standard input of `ctl`.
    pub(crate) fn input(&self) -> String {
        let object = |kind: &str, name: &str, spec: &str| {
            format!(
                "---\n{{apiVersion: projectcalico.org/v3, kind: {kind}, metadata: {{name: {name}, labels: {{repo: git}}}}, spec: {{{spec}}}}}\n"
            )
        };
        let policy = |name: &str, action: &str, from: Machine, port: u16| {
            let rule = format!(
                "action: {action}, protocol: TCP, source: {{nets: [{from}/32]}}, destination: {{ports: [{port}]}}"
            );
            object("GlobalNetworkPolicy", name, &format!("order: 10, selector: all(), ingress: [{{{rule}}}]"))
        };
        match self.action {
            Action::Block { machine, .. } => machine.to_owned(),
            Action::Prune { denies_web, allows_database } => {
                // The input must not be empty, and a staged policy needs no trial.
                let mut input = object("StagedGlobalNetworkPolicy", "git-staged", "selector: has(unused)");
                if denies_web {
                    input += &policy("git-web", "Deny", STRANGER, WEB);
                }
                if allows_database {
                    input += &policy("git-database", "Allow", OFFICE, DATABASE);
                }
                input
            }
            _ => String::new(),
        }
    }
}

impl Action {
    fn line(&self) -> String {
        match self {
            Action::Protect(Protect { host, role, outgoing, ssh_from, ssh_on, forward, allow, observe }) => [
                format!("protect {host} --yes --ssh-port {SSH}"),
                flag("--label role=", *role),
                flag("--outgoing ", *outgoing),
                flag("--ssh-from ", *ssh_from),
                flag("--ssh-on ", *ssh_on),
                flag("--forward ", *forward),
                flag("--allow tcp/", *allow),
                if *observe { " --observe" } else { "" }.to_owned(),
            ]
            .concat(),
            Action::Unprotect(host) => format!("unprotect {host}"),
            Action::Add { rule, option, hours } => {
                let option = match (rule.allows, option) {
                    (_, None) => String::new(),
                    (true, Some(0)) => " --no-limit".to_owned(),
                    (true, Some(limit)) => format!(" --limit {limit}/1h"),
                    (false, Some(0)) => " --no-reject".to_owned(),
                    (false, Some(_)) => " --reject".to_owned(),
                };
                format!("{rule}{option}{}{}", lifetime(*hours), no_lookup(rule))
            }
            Action::LocalRule { rule, removes } => format!("{rule}{}{}", local(*removes), no_lookup(rule)),
            Action::LocalBlock { machine, removes } => format!("block {machine}{}", local(*removes)),
            Action::Remove(rule) => format!("{rule} --remove"),
            Action::Block { machine, as_list: false, hours } => {
                format!("block {machine}{}", lifetime(*hours))
            }
            Action::Block { machine, hours, .. } => {
                format!("block -f - --list {machine}{}", lifetime(*hours))
            }
            Action::Ban { machine, hours } => format!("block {machine} --by jail{}", lifetime(*hours)),
            Action::Unban(machine) => format!("unblock {machine} --by jail"),
            Action::Unblock(machine) => format!("unblock {machine}"),
            Action::Label { host, role, at_node: true } => {
                format!("label node {host} role={role} --overwrite")
            }
            Action::Label { host, role, .. } => format!("label hep protected-{host} role={role} --overwrite"),
            Action::Prune { .. } => "apply -f - --prune -l repo=git".to_owned(),
            Action::Rollback { only, .. } => {
                format!("rollback REVISION{}", flag("--only hep/protected-", *only))
            }
            Action::Confirm => "trial confirm TRIAL --force".to_owned(),
            Action::Abort => "trial abort".to_owned(),
            Action::Join { host, role } => format!("join {host}{}", flag("with a token for role=", *role)),
            Action::Leave(host) => format!("member remove {host} --yes"),
            Action::DeleteNode(host) => format!("delete node {host}"),
        }
    }
}

fn flag(start: &str, value: Option<impl fmt::Display>) -> String {
    value.map(|value| format!(" {start}{value}")).unwrap_or_default()
}

/// The names exist in no DNS.
fn no_lookup(rule: &Rule) -> &'static str {
    if rule.allows && matches!(rule.other, Who::Domain(_)) { " --no-lookup" } else { "" }
}

fn local(removes: bool) -> &'static str {
    if removes { " --local --remove" } else { " --local --for 24h" }
}

/// Everything ends in the middle of an hour, so the rounding of an end does not matter.
fn lifetime(hours: Option<usize>) -> String {
    flag("--for ", hours.map(|hours| format!("{}m", hours * 60 - 30)))
}

impl fmt::Display for Rule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.allows { "allow" } else { "deny" };
        let port = self.port.map_or("any".to_owned(), |port| format!("{port}/tcp"));
        let (way, from, last_flag, last) = match self.way {
            Way::In => ("", self.other, "--to ", self.own),
            Way::Out => (" --out", self.own, "--to ", self.other),
            Way::Forwarded => (" --forward", self.other, "--at ", self.own),
        };
        let text = |who| match who {
            Who::Anybody => None,
            Who::All => Some("all".to_owned()),
            Who::Role(role) => Some(format!("role={role}")),
            Who::SiteOf(host) => Some(format!("site-of:{host}")),
            Who::One(name) | Who::Domain(name) => Some(name.to_owned()),
        };
        write!(
            formatter,
            "{verb} {port}{way}{}{}{}",
            flag("--on ", self.on),
            flag("--from ", text(from)),
            flag(last_flag, text(last))
        )
    }
}

impl fmt::Display for Command {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.user, self.line())?;
        if matches!(self.action, Action::Prune { .. } | Action::Rollback { .. }) {
            write!(formatter, "  # {:?}", self.action)?;
        }
        Ok(())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Run(command) => write!(formatter, "{command}"),
            Step::Twice(command) => write!(formatter, "{command}  # twice"),
            Step::Together(one, other) => write!(formatter, "{one} & {other}"),
            other => write!(formatter, "{other:?}"),
        }
    }
}
