//! Runs every command with `--json`, and generates the reference page of its fields from `commands.txt` and from what it has printed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::manual;
use appliance_tests::prerequisites::appliance;
use appliance_tests::rng::seed;
use appliance_tests::tree::root;
use clap::{Args as _, Command};
use expect_test::expect_file;
use serde_json::Value;

/// The commands that the binary has besides those of `ctl`. `run` is the node, and has no result.
const HOST_COMMANDS: [&str; 4] = ["disarm", "arm", "install", "reset"];

/// The fields that each command which changes something has.
const OF_CHANGES: [&str; 3] = ["changed", "warnings", "error"];

/// What the script has shown about one command.
#[derive(Default)]
struct Entry {
    is_change: bool,
    /// The rows of its table.
    rows: String,
}

#[test]
fn every_command_prints_one_object_with_its_documented_fields() {
    let options = Options { seed: seed(), enforce: true, ..Options::default() };
    let mut cluster = Cluster::form_with(3, options);
    let newcomer = cluster.add_host();
    cluster.nodes[newcomer].run();

    let script = manual::read(Path::new("tests/it/docs/json_page/commands.txt"));
    let entries = run_script(&mut cluster, &script);

    let commands = all_commands();
    let described = BTreeSet::from_iter(entries.keys().copied());
    assert_eq!(described, commands.iter().map(String::as_str).collect(), "commands.txt needs each command");
    expect_file![root().join("docs/reference/json.md")].assert_eq(&page(&commands, &entries));
}

fn run_script<'a>(cluster: &mut Cluster, script: &'a str) -> BTreeMap<&'a str, Entry> {
    let folder = tempfile::tempdir().expect("a folder");
    let mut entries = BTreeMap::<_, Entry>::new();
    let mut faults = Vec::new();
    let (mut command, mut host, mut result) = ("", 0, Value::Null);

    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (mark, rest) = line.split_once(' ').expect("a mark and a text");
        match mark {
            "==" => (command, host) = (rest, 0),
            "@" => host = rest.parse::<usize>().expect("the number of a host") - 1,
            "stop" => cluster.nodes[rest.parse::<usize>().expect("the number of a host") - 1].kill(),
            "$" => drop(shell(cluster, host, folder.path(), rest).success()),
            "-" => {
                let (path, meaning) = rest.split_once(": ").expect("a field and its meaning");
                let Some(found) = type_at(&result, path) else {
                    faults.push(format!("`{command}` has no field {path}: {result}"));
                    continue;
                };
                let _ =
                    writeln!(entries.entry(command).or_default().rows, "| `{path}` | {found} | {meaning} |");
            }
            code => {
                let output = shell(cluster, host, folder.path(), &format!("{rest} --json"));

                result = serde_json::from_str(&output.out).unwrap_or_default();
                if output.code.to_string() != code || !result.is_object() {
                    faults.push(format!("{rest} must print one object, and end with {code}: {output:?}"));
                }
                assert!(
                    rest.contains(&format!("appliance {command}")),
                    "{rest} is no example of `{command}`"
                );
                entries.entry(command).or_default().is_change |=
                    OF_CHANGES.iter().all(|name| result.get(name).is_some());
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    entries
}

fn shell(cluster: &Cluster, host: usize, folder: &Path, line: &str) -> CommandOutput {
    let (node, binary) = (&cluster.nodes[host], appliance());
    let line = format!("PATH={}:$PATH; {line}", binary.parent().expect("a folder").display());

    let mut shell = cluster.hosts[host].namespace.command("sh");
    shell.args(["-c", &line]).current_dir(folder).env_remove("SSH_CONNECTION");
    shell.env("APPLIANCE_SOCKET", node.socket()).env("DATA", node.data_dir());
    run(shell.env("H1", cluster.hosts[0].ipv4.to_string()).env("H2", cluster.hosts[1].ipv4.to_string()), "")
}

/// The type of the value at a path such as `hosts[].name`, in the first item that has one.
fn type_at(value: &Value, path: &str) -> Option<&'static str> {
    if path.is_empty() {
        return match value {
            Value::Null => None,
            Value::Bool(_) => Some("boolean"),
            Value::Number(_) => Some("number"),
            Value::String(_) => Some("string"),
            Value::Array(_) => Some("list"),
            Value::Object(_) => Some("object"),
        };
    }

    let (first, rest) = path.split_once('.').unwrap_or((path, ""));
    match first.strip_suffix("[]") {
        Some(name) => value[name].as_array()?.iter().find_map(|item| type_at(item, rest)),
        None => type_at(&value[first], rest),
    }
}

/// The names of all commands, in the order of the help.
fn all_commands() -> Vec<String> {
    fn below(command: &Command, prefix: &str) -> Vec<String> {
        let shown = command.get_subcommands().filter(|inner| !inner.is_hide_set());
        let names = shown.flat_map(|inner| match format!("{prefix}{}", inner.get_name()) {
            name if inner.has_subcommands() => below(inner, &format!("{name} ")),
            name => vec![name],
        });
        names.collect()
    }

    let mut names = below(&appliance_cli::Args::augment_args(Command::new("appliance")), "");
    names.extend(HOST_COMMANDS.map(str::to_owned));
    names
}

fn page(commands: &[String], entries: &BTreeMap<&str, Entry>) -> String {
    let mut page = manual::read(Path::new("tests/it/docs/json_page/beginning.txt"));

    let changes = commands.iter().filter(|name| entries[name.as_str()].is_change);
    let changes = Vec::from_iter(changes.map(|name| format!("`{name}`")));
    for names in changes.chunks(9) {
        let end = if names.last() == changes.last() { "." } else { "," };
        let _ = writeln!(page, "{}{end}", names.join(", "));
    }

    for name in commands {
        let Entry { is_change, rows } = &entries[name.as_str()];
        assert!(*is_change || !rows.is_empty(), "`{name}` has no documented field");
        if !rows.is_empty() {
            let _ = write!(page, "\n## {name}\n\n| field | type | meaning |\n|---|---|---|\n{rows}");
        }
    }
    page + "\n## Kinds of problems\n\n| kind | meaning |\n|---|---|\n" + &problem_kinds()
}

/// One row for each variant of `ProblemKind`, with its documentation.
fn problem_kinds() -> String {
    let source =
        std::fs::read_to_string(root().join("resources/protocol/src/problem.rs")).expect("the source");
    let (_, variants) = source.split_once("pub enum ProblemKind {").expect("the enum");

    let (mut rows, mut meaning) = (String::new(), "");
    for line in variants.lines().map(str::trim).take_while(|line| *line != "}") {
        if let Some(text) = line.strip_prefix("/// ") {
            meaning = text;
        } else if let Some(kind) = line.strip_suffix(',') {
            let _ = writeln!(rows, "| `{kind}` | {meaning} |");
        }
    }
    rows
}
