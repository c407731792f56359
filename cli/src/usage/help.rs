//! Puts the commands in the help into groups, which clap cannot do.

/// The heading of clap's list.
const COMMANDS: &str = "\nCommands:\n";

/// Each heading with its commands.
const GROUPS: [(&str, &str); 7] = [
    (
        "Protect hosts",
        "protect import allow deny block status unblock unprotect never-block refresh export sync",
    ),
    ("See the traffic", "drops flows suggest unused dashboard"),
    (
        "Write policy in YAML",
        "apply get describe diff edit label delete create replace patch validate explain",
    ),
    ("Check and undo", "trace test trial sever report history blame undo rollback"),
    ("Cluster", "cluster token join leave member leader node snapshot recover"),
    ("Access", "kubeconfig credential ca"),
    ("Other", "datastore convert endpoint version completion"),
];

/// The help of `ctl` with groups. Any other help stays as it is.
pub(crate) fn grouped(help: String) -> String {
    let parts = help.split_once(COMMANDS).and_then(|(head, rest)| Some((head, rest.split_once("\n\n")?)));
    let Some((head, (list, tail))) = parts else { return help };
    let line = |name: &str| {
        list.lines()
            .find(|line| line.strip_prefix("  ").and_then(|line| line.split(' ').next()) == Some(name))
    };
    let group = |(heading, names): &(&str, &str)| {
        Some(format!(
            "\n{heading}:\n{}\n",
            names.split(' ').map(line).collect::<Option<Vec<_>>>()?.join("\n")
        ))
    };
    GROUPS
        .iter()
        .map(group)
        .collect::<Option<String>>()
        .map_or_else(|| help.clone(), |groups| format!("{head}{groups}\n{tail}"))
}

#[test]
fn groups_have_each_line_of_the_help() {
    let plain = <crate::args::Calicoctl as clap::CommandFactory>::command().render_help().to_string();
    let help = grouped(plain.clone());
    assert!(help.contains("\n\nProtect hosts:\n  protect "), "{help}");
    let missing: Vec<&str> = plain.lines().filter(|line| !help.contains(line)).collect();
    assert_eq!(missing, ["Commands:"]);
}
