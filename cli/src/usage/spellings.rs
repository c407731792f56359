//! Rewrites alternative spellings of a command line into the form that the parser knows, such as `logs` into `drops`.
//!
//! Each of these spellings would otherwise be an error, so no valid command line changes its meaning here.

use super::command_position;

/// Words that stand for another command.
pub(super) const ALIASES: [(&str, &str); 5] = [
    ("rules", "status -o wide"),
    ("hosts", "status --all"),
    ("logs", "drops"),
    ("log", "drops"),
    ("confirm", "trial confirm"),
];

/// The commands that start a trial without `--confirm`, each with its default duration. The parser accepts `--detach` and the other trial
/// flags only beside `--confirm`, so that flag is added for it.
const OWN_TRIALS: [(&str, &str); 3] = [("protect", "2m"), ("import", "2m"), ("suggest", "5m")];

/// The commands in which `server` after `--dry-run` cannot be the name of a host, so that it must be the value of that flag.
const TAKES_NO_HOST_NAMES: [&str; 13] = [
    "allow",
    "deny",
    "port-forward",
    "masquerade",
    "block",
    "unblock",
    "never-block",
    "list",
    "import",
    "sync",
    "undo",
    "rollback",
    "sever",
];

/// Rewrites the `words` after `ctl`.
pub(crate) fn rewrite(mut words: Vec<String>) -> Vec<String> {
    // `-o` of this command names a file.
    if words.get(command_position(&words)).is_some_and(|command| command == "kubeconfig") {
        return words;
    }
    choose_form(&mut words);
    move_leading_flags(&mut words);

    let position = command_position(&words);
    let Some(command) = words.get(position).cloned() else { return words };
    if let Some((_, meaning)) = ALIASES.iter().find(|(alias, _)| *alias == command) {
        words.splice(position..=position, meaning.split(' ').map(str::to_owned));

        // A format that the user has typed replaces that of the alias.
        let formats =
            words.iter().filter(|word| ["-o", "--output", "--json"].contains(&word.as_str())).count();
        if meaning.contains("-o") && formats > 1 {
            words.drain(position + 1..position + 3);
        }
    }

    match command.as_str() {
        // These are `app list` and `app info NAME` of ufw.
        "app" => {
            if words.get(position + 1).is_some_and(|verb| verb == "list" || verb == "info") {
                words.remove(position + 1);
            }
            words[position] = "services".to_owned();
        }
        "help" => {
            words.retain(|word| !["help", "all", "--all", "ctl"].contains(&word.as_str()));
            words.push("--help".to_owned());
            return rewrite(words);
        }
        // A block has no comment, but its reason is stored with it, and `status ADDRESS` shows that.
        "block" | "unblock" => {
            for word in words.iter_mut().filter(|word| word.split('=').next() == Some("--comment")) {
                *word = word.replacen("--comment", "--reason", 1);
            }
        }
        _ => {}
    }

    // `--dry-run server` becomes `--dry-run`.
    if let Some(flag) = flag_position(&words, "--dry-run")
        && TAKES_NO_HOST_NAMES.contains(&command.as_str())
        && words.get(flag + 1).is_some_and(|value| value == "server")
    {
        words.remove(flag + 1);
    }
    add_duration_of_trial(&mut words, &command);
    words
}

/// Rewrites `-o pretty` and `-o plain` to the global `--output-form`, because the other values of `-o` differ from command to command.
fn choose_form(words: &mut Vec<String>) {
    for form in ["pretty", "plain"] {
        for flag in ["-o", "--output"] {
            if let Some(position) = flag_position(words, flag)
                && words.get(position + 1).is_some_and(|value| value == form)
            {
                words.splice(position..position + 2, [format!("--output-form={form}")]);
            }
        }
        for joined in [format!("-o{form}"), format!("-o={form}"), format!("--output={form}")] {
            if let Some(position) = flag_position(words, &joined) {
                words[position] = format!("--output-form={form}");
            }
        }
    }
}

/// Moves `-o` and `--dry-run` from before the command to the end, and drops a leading `--force`. ufw takes `--force` and `--dry-run` before
/// its command, and kubectl takes `-o` there.
fn move_leading_flags(words: &mut Vec<String>) {
    let leading = command_position(words);
    let mut moved = Vec::new();

    if let Some(position) = flag_position(&words[..leading], "-o") {
        moved.extend(words.drain(position..leading.min(position + 2)));
    }
    if let Some(position) = flag_position(&words[..command_position(words)], "--dry-run") {
        moved.push(words.remove(position));
    }
    if let Some(position) = flag_position(&words[..command_position(words)], "--force") {
        words.remove(position);
    }
    words.extend(moved);
}

/// Adds `--confirm` with the default duration if one of `OWN_TRIALS` has another trial flag without it.
fn add_duration_of_trial(words: &mut Vec<String>, command: &str) {
    let Some((_, duration)) = OWN_TRIALS.iter().find(|(name, _)| *name == command) else { return };
    let has = |flag: &str| words.iter().any(|word| word.split('=').next() == Some(flag));

    let is_trial = command != "suggest" || has("--enforce");
    let has_trial_flag = ["--detach", "--probe", "--at-console", "--keep-if-quiet"].into_iter().any(has);
    if is_trial && has_trial_flag && !has("--confirm") {
        words.push(format!("--confirm={duration}"));
    }
}

/// The index of a flag. It skips the value of `--comment` and the words after `--`, which are the only ones that can look like a flag.
fn flag_position(words: &[String], flag: &str) -> Option<usize> {
    let flags = words.iter().enumerate().take_while(|(_, word)| *word != "--");
    let mut flags = flags.filter(|(position, _)| *position == 0 || words[position - 1] != "--comment");

    flags.find(|(_, word)| *word == flag).map(|(position, _)| position)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::Calicoctl;

    fn rewritten(line: &str) -> String {
        rewrite(line.split(' ').map(str::to_owned).collect()).join(" ")
    }

    #[test]
    fn first_guesses_become_commands_that_the_parser_accepts() {
        for (typed, meant) in [
            ("rules db1", "status -o wide db1"),
            ("rules --json", "status --json"),
            ("app list --json", "services --json"),
            ("app info Samba", "services Samba"),
            ("--socket s hosts", "--socket s status --all"),
            ("logs db1 -w", "drops db1 -w"),
            ("confirm t-1 --at-console", "trial confirm t-1 --at-console"),
            ("-o json trial status", "trial status -o json"),
            ("-o pretty history", "--output-form=pretty history"),
            ("allow 80 --output=plain", "allow 80 --output-form=plain"),
            ("--dry-run allow 80", "allow 80 --dry-run"),
            ("allow 80 --dry-run server", "allow 80 --dry-run"),
            ("undo --dry-run server", "undo --dry-run"),
            ("block 192.0.2.1 --comment scans", "block 192.0.2.1 --reason scans"),
            ("suggest --enforce --detach", "suggest --enforce --detach --confirm=5m"),
            ("protect --at-console", "protect --at-console --confirm=2m"),
        ] {
            assert_eq!(rewritten(typed), meant);
            Calicoctl::try_parse_from(["appliance"].into_iter().chain(meant.split(' '))).unwrap();
        }
    }

    #[test]
    fn help_takes_each_command() {
        assert_eq!(rewritten("help trial confirm"), "trial confirm --help");
        assert_eq!(rewritten("help logs"), "drops --help");
        assert_eq!(rewritten("help all"), "--help");
    }

    #[test]
    fn valid_command_lines_keep_their_meaning() {
        for line in [
            "allow 80 --json",
            "allow 80 --comment --json",
            "protect --dry-run server",
            "kubeconfig --role admin -o plain",
            "status rules",
            "--reason help allow 80",
            "trial confirm --force",
            "suggest --enforce --confirm 1m --detach",
        ] {
            assert_eq!(rewritten(line), line);
        }
    }
}
