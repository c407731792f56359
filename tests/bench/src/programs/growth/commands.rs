//! The commands that run in each scenario, and the reasons why the other commands of `ctl` do not.
//!
//! A line has the arguments of `ctl`, as a shell reads them. It must exit with 0, so a line with another expected status tests that itself.

use appliance_tests::testbed::object;
use appliance_tests::{ctl, prerequisites};

use super::meter::Meter;

/// Together, these leave the policy as it was.
pub(super) const COMMON: &[&str] = &[
    // Rules, NAT and blocks.
    "allow 8080/tcp --from 192.0.2.1",
    "allow 8080/tcp --from 192.0.2.1 --remove",
    "allow 8080/tcp --to all --impact",
    "deny 1-65535/tcp --from 192.0.2.0/24 --to all",
    "undo --now",
    "deny 8081/tcp --confirm 5m --detach",
    "trial status",
    "trial abort",
    "deny 8081/tcp --confirm 5m --detach",
    "trial confirm --at-console",
    "deny 8081/tcp --remove",
    "port-forward 8082/tcp --to 10.77.0.2:80",
    "port-forward 8082/tcp --remove",
    "masquerade --from 10.78.0.0/24 --out-on eth0",
    "masquerade --from 10.78.0.0/24 --out-on eth0 --remove",
    "block 203.0.113.7",
    "status 203.0.113.7",
    "unblock 203.0.113.7",
    "block 203.0.113.8 --for 1h --by bench",
    "unblock 203.0.113.8 --by bench",
    "never-block 203.0.113.9",
    "never-block 203.0.113.9 --remove",
    "list office -f office.txt",
    "list office --remove",
    "label h1 team=a",
    "label h1 team --remove",
    "cluster-access --from 10.0.0.0/8 --yes --dry-run",
    "import -f rules.v4 --dry-run",
    "unprotect",
    PROTECT,
    "export >exported.rules",
    "sync exported.rules --check",
    // Views.
    "status",
    "status -o wide",
    "status --json",
    "status --all",
    "status --port 22",
    "report h1",
    "report",
    "drops",
    "flows",
    "trace 192.0.2.1 h1:22",
    "trace 192.0.2.1 h1:9 --rules; [ $? = 1 ]",
    "suggest",
    "unused",
    "history",
    "history h1",
    "history --since 1h --commands",
    "history --search 8080",
    // Objects in YAML.
    "create -f one.yaml",
    "diff -f one.yaml",
    "edit gnp one",
    "replace -f one.yaml",
    "patch gnp one -p '{\"spec\":{\"order\":7}}'",
    "apply -f one.yaml",
    "describe gnp one",
    "describe hostendpoint protected-h1",
    "blame gnp one",
    "delete gnp one",
    "apply -f test.yaml",
    "test",
    "delete -f test.yaml",
    "diff --from $(<first-revision); [ $? -le 1 ]",
    "get gnp",
    "get gnp -o yaml >policies.yaml",
    "validate -f policies.yaml",
    "get globalnetworksets -o wide",
    "get hostendpoints -o wide",
    "get nodes -o wide",
    "endpoint show",
    "datastore check-felix; [ $? -le 1 ]",
    "datastore migrate lock",
    "datastore migrate export",
    "datastore migrate unlock",
    "datastore migrate import -f one.yaml --dry-run",
    // The cluster. Some of these report a problem if hosts are silent.
    "cluster status; [ $? -le 1 ]",
    "cluster check; [ $? -le 1 ]",
    "cluster ping --timeout 1s; [ $? -le 1 ]",
    "cluster raise-feature-level; [ $? -le 1 ]",
    "sever --dry-run; [ $? -le 1 ]",
    "sever; [ $? -le 1 ]",
    "cluster resume",
    "member list",
    "node status; [ $? -le 1 ]",
    "token create",
    "token list",
    "kubeconfig --role viewer --user ana",
    "credential list",
    "credential revoke --user ana",
    "ca status",
    "snapshot save snapshot",
    "snapshot status snapshot",
    "snapshot restore snapshot --data-dir restored --node-name h1 --yes",
    "version",
];

/// The last lines of each scenario. They remove what is many.
pub(super) const LAST: &[&str] = &["rollback $(<first-revision) --now", "ca rotate --yes"];

const PROTECT: &str = "protect --yes --now --ssh-port 22 --label role=web";

/// The commands that no scenario runs, each with the reason.
const EXEMPT: &[(&str, &str)] = &[
    ("services", "it reads nothing from the cluster"),
    ("explain", "it reads nothing from the cluster"),
    ("completion", "it reads nothing from the cluster"),
    ("convert", "it reads nothing from the cluster"),
    ("node checksystem", "it reads nothing from the cluster"),
    ("node diags", "it collects the logs of the whole machine"),
    ("token revoke", "it changes one record, which it finds as `token list` does"),
    ("refresh", "it needs an HTTPS server, and stores its download as `list` does"),
    ("dashboard", "it runs until it is stopped, and sends the queries of `status`, `flows` and `history`"),
    ("join", "it needs a second node; the benchmark `fleet` measures joins"),
    ("leave", "it needs a second node, and has the plan of `member remove`"),
    ("member promote", "it needs a second node, and changes only the Raft group"),
    ("member demote", "it needs a second node, and changes only the Raft group"),
    ("leader transfer", "it needs a second node, and changes only the Raft group"),
    ("member replace", "it needs a second node, and has the plan of `member remove`"),
    ("node reseed", "it needs a second node, and copies the store as `snapshot save` does"),
    ("recover", "it needs a lost quorum, and copies the store as `snapshot restore` does"),
];

/// Protects the host, and writes the files that the lines name.
pub(super) fn prepare(meter: &Meter) {
    meter.prepare(PROTECT);
    meter.write("first-revision", &meter.node.revision().to_string());

    let rule = "{action: Allow, protocol: TCP, destination: {ports: [999]}}";
    meter.write("one.yaml", &object("GlobalNetworkPolicy", "name: one", &format!("ingress: [{rule}]")));

    let case = "{from: {nets: [192.0.2.1/32]}, to: {selector: role == 'web'}, ports: [9], expect: Deny}";
    let test = object("PolicyTest", "name: closed", &format!("cases: [{case}]"));
    meter.write("test.yaml", &test.replace("projectcalico.org/v3", "appliance/v1"));

    meter.write("office.txt", "198.51.100.0/24\n");
    meter.write("rules.v4", "*filter\n:INPUT DROP\n-A INPUT -p tcp --dport 22 -j ACCEPT\nCOMMIT\n");
}

/// Fails unless each command in the help of `ctl` is either in one of the lines or exempt.
pub(super) fn check_all_are_measured(lines: &[&str]) {
    let commands = commands_below("");
    let begins_with = |line: &str, command: &str| {
        line.strip_prefix(command).is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', ';']))
    };

    for command in &commands {
        let is_measured = lines.iter().any(|line| begins_with(line, command));
        let is_exempt = EXEMPT.iter().any(|(exempt, _)| exempt == command);
        assert!(is_measured != is_exempt, "`{command}` must be either measured or exempt with a reason");
    }
    for (exempt, reason) in EXEMPT {
        assert!(commands.iter().any(|command| command == exempt), "`{exempt}` is exempt, but is no command");
        println!("`{exempt}` is not measured, because {reason}");
    }
}

/// The commands that begin with these words and have no subcommands.
fn commands_below(words: &str) -> Vec<String> {
    let arguments = Vec::from_iter(["ctl"].into_iter().chain(words.split_whitespace()).chain(["--help"]));
    let help = ctl::program(prerequisites::appliance(), &arguments).success();

    // The first help has its commands under several headings, and each other help under `Commands:`.
    let sections = help.split("\n\n").filter(|section| {
        let heading = section.lines().next().unwrap_or_default();
        if words.is_empty() { heading.ends_with(':') } else { heading == "Commands:" }
    });
    let rows = sections.flat_map(str::lines).filter_map(|line| line.strip_prefix("  "));
    let names =
        rows.filter(|row| row.starts_with(char::is_lowercase)).filter_map(|row| row.split(' ').next());

    let commands = Vec::from_iter(names.flat_map(|name| commands_below(format!("{words} {name}").trim())));
    if commands.is_empty() { vec![words.to_owned()] } else { commands }
}
