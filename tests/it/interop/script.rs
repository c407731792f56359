//! Runs the lines of a script on the sites of several versions, and compares packets, exit statuses and documented JSON.
//!
//! | line | meaning |
//! |---|---|
//! | `0 allow https` | `ctl` runs these arguments, and exits with this status. Text after ` < ` is its input, in which ` ; ` ends a line |
//! | `> client reaches 172.17.0.2:80` | a machine of the site `reaches` or `misses` a TCP port, or with `/udp` a UDP port |
//! | `$ ip link add eth1 type dummy` | the host runs a shell command in the folder of `ctl`, which must print nothing |
//! | `0/1 …`, `> client reaches/misses …` | a break: the result of the release, and that of this version. `0/0` says that the JSON differs |

use std::path::Path;
use std::thread;

use appliance_tests::manual;
use serde_json::Value;

use super::documented;
use super::site::Site;

/// One line of a script.
pub(super) struct Step<'a> {
    line: &'a str,
    action: Action<'a>,
    expected: Expected<'a>,
}

enum Action<'a> {
    Ctl { arguments: &'a str, input: String },
    Connect { client: &'a str, server: &'a str },
    Shell(&'a str),
}

#[derive(Clone, Copy)]
enum Expected<'a> {
    Same(&'a str),
    Break { released: &'a str, current: &'a str },
}

/// What a step has done on one site.
struct Outcome {
    /// An exit status, `reaches` or `misses`, or the output of a shell command.
    result: String,
    fields: Value,
    /// Only for the message of a failure.
    errors: String,
}

/// The text of a file in this folder.
pub(super) fn read(name: &str) -> String {
    manual::read(&Path::new("tests/it/interop").join(name))
}

/// The steps of a script. A line that begins with `#` is a comment.
pub(super) fn parse(script: &str) -> Vec<Step<'_>> {
    script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(Step::parse).collect()
}

/// Runs the steps on all sites at once, and describes each unexpected result. The first site has only the release.
pub(super) fn run(steps: &[Step<'_>], sites: &[Site]) -> Vec<String> {
    steps.iter().filter_map(|step| step.run(sites)).collect()
}

impl<'a> Step<'a> {
    fn parse(line: &'a str) -> Step<'a> {
        let (action, expected) = match line.split_once(' ') {
            Some(("$", command)) => (Action::Shell(command), ""),
            Some((">", connection)) => match Vec::from_iter(connection.split(' '))[..] {
                [client, result, server] => (Action::Connect { client, server }, result),
                _ => panic!("`{line}` needs a client, a result and a server"),
            },
            Some((status, command)) => {
                let (arguments, input) = command.split_once(" < ").unwrap_or((command, ""));
                (Action::Ctl { arguments, input: input.replace(" ; ", "\n") }, status)
            }
            None => panic!("cannot read `{line}`"),
        };

        let expected = match expected.split_once('/') {
            Some((released, current)) => Expected::Break { released, current },
            None => Expected::Same(expected),
        };
        Step { line, action, expected }
    }

    pub(super) fn is_break(&self) -> bool {
        matches!(self.expected, Expected::Break { .. })
    }

    fn run(&self, sites: &[Site]) -> Option<String> {
        let expected = |number: usize| match self.expected {
            Expected::Same(result) => result,
            Expected::Break { released, .. } if number == 0 => released,
            Expected::Break { current, .. } => current,
        };
        let outcomes: Vec<Outcome> = thread::scope(|scope| {
            let start = |(number, site)| scope.spawn(move || self.perform(site, expected(number)));
            let threads = Vec::from_iter(sites.iter().enumerate().map(start));
            threads.into_iter().map(|thread| thread.join().expect(self.line)).collect()
        });

        let released = &outcomes[0];
        let is_wrong = |(number, outcome): &(usize, &Outcome)| {
            let is_same =
                outcome.result == released.result && documented::is_kept(&released.fields, &outcome.fields);
            outcome.result != expected(*number) || (*number > 0 && is_same == self.is_break())
        };
        let (number, wrong) = outcomes.iter().enumerate().find(is_wrong)?;

        Some(format!(
            "`{}`\n  the release: {}\n  site {number}: {}\n{}",
            self.line,
            released.summary(wrong),
            wrong.summary(released),
            wrong.errors
        ))
    }

    fn perform(&self, site: &Site, expected: &str) -> Outcome {
        let host = &site.installation;
        let result = match &self.action {
            Action::Shell(command) => {
                let folder = host.node.data_dir().with_file_name("");
                host.host.namespace.shell(&format!("cd {} && {command}", folder.display()))
            }
            Action::Connect { client, server } => {
                let is_answered = site.connect(client, server, expected == "reaches");
                if is_answered { "reaches" } else { "misses" }.to_owned()
            }
            Action::Ctl { arguments, input } => {
                // A node records a flow a moment after its packets.
                if ["drops ", "flows "].iter().any(|name| arguments.starts_with(name))
                    && arguments.ends_with("-o json")
                {
                    host.wait_json(arguments, |traffic| traffic["flows"][0].is_object());
                }

                let output = host.ctl(arguments, input);
                let fields = documented::fields(arguments, &output.out);
                return Outcome { result: output.code.to_string(), fields, errors: output.err };
            }
        };

        Outcome { result, fields: Value::Null, errors: String::new() }
    }
}

impl Outcome {
    /// The result, and the fields that differ from those of `other`.
    fn summary(&self, other: &Outcome) -> String {
        let fields = self.fields.as_object().into_iter().flatten();
        let differing = fields.filter(|(path, value)| other.fields[*path] != **value);

        differing.fold(self.result.clone(), |text, (path, value)| format!("{text}, {path} = {value}"))
    }
}
