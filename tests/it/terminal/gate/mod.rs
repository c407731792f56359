//! Each command that can change the rules of a host, in the three situations for which the gate exists. Real packets are the judge.
//!
//! `h1` is the first host of the cluster, and `h2` joins it. The operator and a peer are on hosts without a node.

mod special_cases;

use std::fs;
use std::net::{Ipv4Addr, TcpStream};

use appliance_cluster::join::replacement::fingerprint;
use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Host;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::prerequisites::appliance;

use self::Situation::{LockOut, LostAccess, OpenedPort};
use super::Terminal;
use crate::firewall::assert_has;

const H1: usize = 0;
const H2: usize = 1;

/// Nobody in the test has such an address, so only rules admit the operator.
const PROTECT: &str = "--ssh-port 22 --ssh-from 192.0.2.0/24";

/// The ends of the questions, and of the prompt of a trial.
const DANGER: &str = "Continue? [y/N] ";
const TYPE_YES: &str = "Type yes: ";
const TRIAL: &str = "revert now. ";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Situation {
    LockOut,
    LostAccess,
    OpenedPort,
}

/// A command that is ready to run.
struct Step {
    /// The host on which the operator has logged in.
    on: usize,
    line: String,
    /// What a script must add.
    script_flags: String,
    /// The connection that the command closes or opens.
    connection: Connection,
    /// The question that the command asks in any case, and the answer that lets it continue.
    question: Option<(&'static str, String)>,
    /// Whether a lock-out makes it a trial.
    has_trial: bool,
    /// What the operator does before the command can take effect.
    afterwards: fn(&mut Site),
}

#[derive(Clone, Copy)]
struct Connection {
    client: Client,
    server: usize,
    port: u16,
}

#[derive(Clone, Copy)]
enum Client {
    Operator,
    Peer,
    Member(usize),
}

struct Site {
    _listeners: Vec<Listeners>,
    cluster: Cluster,
    operator: Host,
    peer: Host,
    /// The operator's SSH connection to each host, from before any rule.
    sessions: Vec<TcpStream>,
    /// The connections of clients that stay connected.
    pools: Vec<TcpStream>,
}

/// One test for each command, so that they can run side by side.
macro_rules! commands {
    ($($name:ident: $prepare:expr, $situations:expr;)*) => {
        $(
            #[test]
            fn $name() {
                $situations.into_iter().for_each(|situation| check($prepare, situation));
            }
        )*
    };
}

const ALL: [Situation; 3] = [LockOut, LostAccess, OpenedPort];

commands! {
    join_of_an_open_host: join_open_host, ALL;
    join_with_keep_rules: join_keeping_rules, ALL;
    join_with_discard: |site, situation| join_discarding(site, situation, false), ALL;
    join_of_a_stopped_node: |site, situation| join_discarding(site, situation, true), ALL;
    cluster_resume: resume, ALL;
    snapshot_restore: restore, ALL;
    recover_with_an_open_trial: recover, ALL;
    leave_closed: |site, situation| by_label(site, situation, H2, "leave --closed"), ALL;
    leave_open: |site, situation| by_label(site, situation, H2, "leave --open"), ALL;
    member_remove: |site, situation| remove(site, situation, "member remove h2"), ALL;
    member_remove_with_purge: |site, situation| remove(site, situation, "member remove h2 --purge"), ALL;
    member_remove_of_a_stolen_host: |site, situation| remove(site, situation, "member remove h2 --stolen"), ALL;
    member_replace: replace, ALL;
    unprotect_host: unprotect, ALL;
    import_of_iptables: import_iptables, ALL;
    import_of_calico: import_calico, ALL;
    // A special case shows that these two close nothing else.
    protect_with_observe: observe, [OpenedPort];
    cluster_access_list: cluster_access, [LostAccess, OpenedPort];
}

fn check(prepare: fn(&mut Site, Situation) -> Step, situation: Situation) {
    let mut site = Site::new();
    let step = prepare(&mut site, situation);
    let connection = step.connection;
    let port = format!("{}/tcp", connection.port);
    let opens = situation == OpenedPort;
    eventually_true("the state before the command", || site.connects(connection) != opens);

    let mut dialogue =
        Vec::from_iter(step.question.iter().map(|(prompt, answer)| (*prompt, answer.as_str())));
    if opens {
        // Nobody loses anything, so there is no question besides the usual one.
        let shown = site.terminal(step.on).answer(&step.line, &dialogue).words(0);
        assert!(
            shown.contains(&format!("+ {port}"))
                || shown.contains(&format!("~ {port}"))
                || shown.contains(&format!("opens {port}")),
            "{shown}"
        );
    } else {
        // The operator passes any other question, and then only presses Enter.
        let is_trial = step.has_trial && situation == LockOut;
        match dialogue.last_mut() {
            Some((DANGER | TYPE_YES, answer)) if !is_trial => *answer = "\n",
            _ => dialogue.push((if is_trial { TRIAL } else { DANGER }, "\n")),
        }
        if is_trial && step.question.is_none() {
            dialogue.insert(0, (DANGER, "y\n"));
        }

        let shown = site.terminal(step.on).answer(&step.line, &dialogue).words(if is_trial { 3 } else { 1 });
        assert_has(&shown, &[&port, if situation == LockOut { "can lock you out" } else { "" }]);
        eventually_true("the connection after the refusal", || site.connects(connection));

        let _client = site.open(connection).expect("the port is still open");
        let script = site.script(step.on, &format!("{} {}", step.line, step.script_flags));
        assert_eq!(script.code, 0, "{situation:?}: {script:?}");
        if situation == LockOut {
            let out = if step.question.is_some() { script.out.as_str() } else { "" };
            assert_has(&format!("{}{out}", script.err), &["can lock you out"]);
        } else {
            // The port is in a row of the plan, or in a warning of a command that has none.
            assert_has(&format!("{}{}", script.err, script.out), &[&connection.port.to_string()]);
        }
    }

    (step.afterwards)(&mut site);
    eventually_true("the state after the command", || site.connects(connection) == opens);
}

fn join_open_host(site: &mut Site, situation: Situation) -> Step {
    site.cluster.nodes[H2].run();
    let ssh_from =
        if situation == LockOut { "192.0.2.0/24".to_owned() } else { site.operator.ipv4.to_string() };
    let line = site.join_line(&format!("--label role=new --ssh-port 22 --ssh-from {ssh_from}"));

    match situation {
        LockOut => {}
        LostAccess => {
            site.pools.push(packets::open(&site.peer.namespace, site.address(H2).into(), 5432).expect("open"))
        }
        OpenedPort => {
            site.protect(H1);
            site.succeed(H1, "allow 8080/tcp --from role=new --to h1");
            return Step::new(H2, line, Connection { client: Client::Member(H2), server: H1, port: 8080 });
        }
    }
    Step::new(H2, line, situation_at(H2, situation))
}

fn join_keeping_rules(site: &mut Site, situation: Situation) -> Step {
    site.cluster.nodes[H2].run();
    site.succeed(H2, "protect --ssh-port 22 --yes --now");
    site.succeed(H2, "allow 5432/tcp --wait");

    match situation {
        LockOut => {}
        LostAccess => site.succeed(H1, "deny 5432/tcp --to role=new"),
        OpenedPort => site.succeed(H1, "allow 8080/tcp --to role=new"),
    }
    let options = if situation == LockOut { PROTECT } else { "" };
    let line = site.join_line(&format!("--label role=new {options}"));
    Step::new(H2, format!("{line} --keep-rules"), situation_at(H2, situation))
}

fn join_discarding(site: &mut Site, situation: Situation, is_stopped: bool) -> Step {
    site.cluster.nodes[H2].run();
    site.succeed(H2, &format!("protect {PROTECT} --yes --now"));
    site.write_lasting_rules(H2, "h2", situation);
    site.write_rule_to_lose(H2, situation, "--wait");
    site.write_lasting_rules(H1, "role=new", situation);

    let line = format!("{} --discard", site.join_line(&format!("--label role=new {PROTECT}")));
    if !is_stopped {
        return Step::new(H2, line, situation_at(H2, situation));
    }

    let data_dir = site.cluster.nodes[H2].data_dir().display().to_string();
    site.cluster.nodes[H2].stop();
    site.succeed(H2, &format!("reset --yes --data-dir {data_dir}"));
    let step = Step::new(H2, format!("{line} --data-dir {data_dir}"), situation_at(H2, situation));
    Step { afterwards: |site| site.cluster.nodes[H2].run(), ..step }
}

fn restore(site: &mut Site, situation: Situation) -> Step {
    site.save_without_a_rule(situation);
    site.cluster.nodes[H1].stop();

    let step = Step::new(H1, site.restore_line(), situation_at(H1, situation));
    let start = |site: &mut Site| site.cluster.nodes[H1].run();
    let start_and_resume = |site: &mut Site| {
        site.cluster.nodes[H1].run();
        site.wait_for_hold();
        site.succeed(H1, "cluster resume --yes");
    };
    Step { afterwards: if situation == OpenedPort { start_and_resume } else { start }, ..step }
}

fn resume(site: &mut Site, situation: Situation) -> Step {
    site.save_without_a_rule(situation);
    site.succeed(H1, "block 203.0.113.7 --wait");
    site.restore_and_wait_for_hold();

    Step::new(H1, "appliance cluster resume".to_owned(), situation_at(H1, situation)).asking(TYPE_YES)
}

/// A recovery ends the open trial.
fn recover(site: &mut Site, situation: Situation) -> Step {
    site.cluster.join(H2, H1);
    site.succeed(H1, &format!("protect {PROTECT} --yes --now"));
    site.write_lasting_rules(H1, "h1", situation);
    site.write_rule_to_lose(H1, situation, "--confirm 30m --detach");
    site.cluster.nodes[H2].kill();

    let status = site.cluster.eventually(
        "a lost quorum",
        || site.cluster.status(H1),
        |status| status.as_ref().is_some_and(|status| status["quorum"] == false),
    );
    let id = status.and_then(|status| status["cluster"].as_str().map(str::to_owned)).expect("an id");

    let step = Step::new(H1, "appliance recover --force".to_owned(), situation_at(H1, situation));
    Step {
        script_flags: format!("--yes --cluster {id}"),
        question: Some(("cluster id: ", format!("{id}\n"))),
        ..step
    }
}

/// `h1` has rules for the label of `h2`, and the operator reaches `h1` only through `h2`.
fn by_label(site: &mut Site, situation: Situation, on: usize, line: &str) -> Step {
    site.join_as_replica();
    if situation == LockOut {
        let from_h2 = packets::open(&site.cluster.hosts[H2].namespace, site.address(H1).into(), 22);
        site.sessions[H1] = from_h2.expect("open");
    }

    site.succeed(H1, "protect h2 --label role=jump --ssh-port 22 --yes --now");
    site.succeed(H1, &format!("protect h1 {PROTECT} --yes --now"));
    let port = situation_at(H1, situation).port;
    if situation != LockOut {
        site.succeed(H1, &format!("allow 22/tcp --from {} --to h1", site.operator.ipv4));
    }
    if situation == OpenedPort {
        site.succeed(H1, "allow 8080/tcp --to h1");
    }

    let verb = if situation == OpenedPort { "deny" } else { "allow" };
    site.succeed(H1, &format!("{verb} {port}/tcp --from role=jump --to h1 --wait"));
    site.cluster.nodes[H1].wait_for_addresses_of("h2");
    site.cluster.nodes[H2].wait_for_addresses_of("h1");
    Step::new(on, format!("appliance {line}"), Connection { client: Client::Member(H2), server: H1, port })
}

fn remove(site: &mut Site, situation: Situation, line: &str) -> Step {
    by_label(site, situation, H1, line).asking(TYPE_YES)
}

fn replace(site: &mut Site, situation: Situation) -> Step {
    let line = format!("member replace h2 --with {}", fingerprint("h2", &"0".repeat(64)));
    let step = by_label(site, situation, H1, &line);

    site.cluster.nodes[H2].stop();
    let member = || site.cluster.member_seen_by(H1, H2);
    site.cluster
        .eventually("the silence of h2", member, |h2| h2.as_ref().is_some_and(|h2| h2["reachable"] == false));
    step
}

fn unprotect(site: &mut Site, situation: Situation) -> Step {
    Step { has_trial: true, ..by_label(site, situation, H1, "unprotect h2") }
}

fn observe(site: &mut Site, situation: Situation) -> Step {
    site.protect(H1);
    Step::new(H1, "appliance protect --observe".to_owned(), situation_at(H1, situation)).asking(DANGER)
}

fn cluster_access(site: &mut Site, situation: Situation) -> Step {
    let mut networks = "192.0.2.0/24".to_owned();
    if situation == OpenedPort {
        site.succeed(H1, &format!("cluster-access --from {networks} --wait"));
        networks += &format!(",{}", site.peer.ipv4);
    }

    let connection = Connection { client: Client::Peer, server: H1, port: 6443 };
    Step::new(H1, format!("appliance cluster-access --from {networks}"), connection).asking(DANGER)
}

fn import_iptables(site: &mut Site, situation: Situation) -> Step {
    let mut flags = "--ssh-port 22";
    let accepted = match situation {
        LockOut => "-s 192.0.2.0/24 -p tcp --dport 22",
        LostAccess => "-p tcp --dport 22",
        OpenedPort => {
            site.succeed(H1, "protect --ssh-port 22 --yes --now --wait");
            flags = "--ssh-port 22 --now";
            "-p tcp -m multiport --dports 22,8080"
        }
    };
    let rules = format!(
        "*filter\n:INPUT DROP [0:0]\n:FORWARD DROP [0:0]\n:OUTPUT ACCEPT [0:0]\n-A INPUT -i lo -j ACCEPT\n\
         -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n-A INPUT {accepted} -j ACCEPT\nCOMMIT\n"
    );
    fs::write(site.file("rules"), rules).expect("write a file");

    let line = format!("appliance import -f {} --save-to {} {flags}", site.file("rules"), site.file("saved"));
    let step = Step::new(H1, line, situation_at(H1, situation)).asking(DANGER);
    Step { has_trial: true, script_flags: "--yes --now".to_owned(), ..step }
}

fn import_calico(site: &mut Site, situation: Situation) -> Step {
    site.succeed(H1, &format!("protect {PROTECT} --yes --now"));
    site.succeed(H1, &format!("allow 22,5432/tcp --from {},{} --wait", site.operator.ipv4, site.peer.ipv4));

    let connection = situation_at(H1, situation);
    let action = if situation == OpenedPort { "Allow" } else { "Deny" };
    let export = format!(
        "apiVersion: projectcalico.org/v3\nkind: GlobalNetworkPolicy\nmetadata: {{name: imported}}\n\
         spec: {{order: 0, selector: all(), ingress: [{{action: {action}, protocol: TCP, destination: {{ports: [{}]}}}}]}}\n",
        connection.port
    );
    fs::write(site.file("export.yaml"), export).expect("write a file");

    Step::new(H1, format!("appliance datastore migrate import -f {}", site.file("export.yaml")), connection)
}

/// The connection to a host that each situation is about.
fn situation_at(server: usize, situation: Situation) -> Connection {
    match situation {
        LockOut => Connection { client: Client::Operator, server, port: 22 },
        LostAccess => Connection { client: Client::Peer, server, port: 5432 },
        OpenedPort => Connection { client: Client::Peer, server, port: 8080 },
    }
}

impl Step {
    fn new(on: usize, line: String, connection: Connection) -> Step {
        Step {
            on,
            line,
            script_flags: String::new(),
            connection,
            question: None,
            has_trial: false,
            afterwards: |_| (),
        }
    }

    fn asking(self, prompt: &'static str) -> Step {
        Step { question: Some((prompt, "yes\n".to_owned())), script_flags: "--yes".to_owned(), ..self }
    }
}

impl Site {
    /// Only the node of `h1` runs.
    fn new() -> Site {
        let mut cluster = Cluster::prepare(2, Options { enforce: true, ..Options::default() });
        let operator = cluster.network.host(8);
        let peer = cluster.network.host(9);

        let hosts = &cluster.hosts;
        let listeners = hosts.iter().map(|host| Listeners::new(&host.namespace, &[22, 5432, 8080])).collect();
        let log_in =
            |host: &Host| packets::open(&operator.namespace, host.ipv4.into(), 22).expect("an open host");
        let sessions = hosts.iter().map(log_in).collect();

        cluster.nodes[H1].run();
        Site { _listeners: listeners, cluster, operator, peer, sessions, pools: Vec::new() }
    }

    /// The operator's terminal on a host. It also has the settings for the commands that need no node.
    fn terminal(&self, on: usize) -> Terminal<'_> {
        let node = &self.cluster.nodes[on];

        Terminal::new(&self.cluster.hosts[on], node)
            .in_session(&self.sessions[on])
            .with("APPLIANCE_ADVERTISE_ADDRESS", &self.address(on).to_string())
            .with("APPLIANCE_NODE_NAME", &name(on))
            .with("APPLIANCE_RUN_DIR", &node.run_dir().display().to_string())
    }

    /// Runs a line in the same session, but without a terminal.
    fn script(&self, on: usize, line: &str) -> CommandOutput {
        let mut command = self.cluster.hosts[on].namespace.command(&appliance().display().to_string());
        command.envs(self.terminal(on).variables).env("APPLIANCE_SOCKET", self.cluster.nodes[on].socket());

        run(command.args(line.split_whitespace().skip(1)), "")
    }

    #[track_caller]
    fn succeed(&self, on: usize, line: &str) {
        let _ = self.script(on, &format!("appliance {line}")).success();
    }

    fn connects(&self, connection: Connection) -> bool {
        self.open(connection).is_some()
    }

    fn open(&self, Connection { client, server, port }: Connection) -> Option<TcpStream> {
        let client = match client {
            Client::Operator => &self.operator,
            Client::Peer => &self.peer,
            Client::Member(number) => &self.cluster.hosts[number],
        };
        packets::open(&client.namespace, self.address(server).into(), port).ok()
    }

    fn address(&self, host: usize) -> Ipv4Addr {
        self.cluster.hosts[host].ipv4
    }

    /// A path beside the data directory of `h1`.
    fn file(&self, name: &str) -> String {
        self.cluster.nodes[H1].data_dir().with_file_name(name).display().to_string()
    }

    fn protect(&self, on: usize) {
        self.succeed(
            on,
            &format!("protect --ssh-port 22 --ssh-from {} --yes --now --wait", self.operator.ipv4),
        );
    }

    /// The rules that both policies have.
    fn write_lasting_rules(&self, on: usize, to: &str, situation: Situation) {
        self.succeed(on, &format!("allow 8080/tcp --to {to}"));
        if situation != LockOut {
            self.succeed(on, &format!("allow 22/tcp --from {} --to {to}", self.operator.ipv4));
        }
    }

    /// The rule that only the earlier policy has.
    fn write_rule_to_lose(&self, on: usize, situation: Situation, flags: &str) {
        let rule = match situation {
            LockOut => format!("allow 22/tcp --from {}", self.operator.ipv4),
            LostAccess => format!("allow 5432/tcp --from {}", self.peer.ipv4),
            OpenedPort => "deny 8080/tcp".to_owned(),
        };
        self.succeed(on, &format!("{rule} {flags}"));
    }

    fn save_without_a_rule(&self, situation: Situation) {
        self.succeed(H1, &format!("protect {PROTECT} --yes --now"));
        self.write_lasting_rules(H1, "h1", situation);
        self.succeed(H1, &format!("snapshot save {}", self.file("snapshot")));
        self.write_rule_to_lose(H1, situation, "--wait");
    }

    fn restore_line(&self) -> String {
        let data_dir = self.cluster.nodes[H1].data_dir();
        format!("appliance snapshot restore {} --data-dir {}", self.file("snapshot"), data_dir.display())
    }

    fn restore_and_wait_for_hold(&mut self) {
        self.cluster.nodes[H1].stop();
        let _ = self.script(H1, &self.restore_line()).success();
        self.cluster.nodes[H1].run();
        self.wait_for_hold();
    }

    fn wait_for_hold(&self) {
        let check = || self.script(H1, "appliance cluster resume");
        eventually("the host to keep its rules", check, |asked| asked.err.contains("confirm with --yes"));
    }

    fn join_line(&self, token_flags: &str) -> String {
        let token = self.cluster.token(H1, &Vec::from_iter(token_flags.split_whitespace()));
        format!("appliance join {} --token {token}", self.address(H1))
    }

    fn join_as_replica(&mut self) {
        self.cluster.nodes[H2].set_environment("APPLIANCE_REPLICA_ONLY", "true");
        self.cluster.begin_join(H2, H1);
        self.cluster.wait_role(H2, "replica");
        eventually_true("the Node of h2", || self.script(H1, "appliance get node h2").code == 0);
    }
}
