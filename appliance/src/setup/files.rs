//! Generates the files that `appliance install` writes, apart from the binary: the systemd units, the completion scripts, the manual pages,
//! the configuration file, and the drop-ins for another data directory.

use std::io;
use std::path::{Path, PathBuf};

use crate::config::table::{DATA_DIR, SETTINGS};

const NODE_UNIT: &str = include_str!("../../../images/appliance.service");
const BOOT_UNIT: &str = include_str!("../../../images/appliance-firewall.service");
const NFTABLES_DROP_IN: &str = include_str!("../../../images/nftables-drop-in.conf");

/// The variable in which the boot unit has the data directory.
const VARIABLE: &str = "Environment=APPLIANCE_DATA_DIR=";

/// The drop-ins for another data directory: that of the boot unit, and that of the node.
pub(super) const DROP_INS: [&str; 2] = [
    "/etc/systemd/system/appliance-firewall.service.d/data-dir.conf",
    "/etc/systemd/system/appliance.service.d/data-dir.conf",
];

/// The units, completion scripts and manual pages, with their paths. `command` is the command line of the binary.
pub(super) fn below(prefix: &Path, command: clap::Command) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let binary = prefix.join("bin/appliance").display().to_string();
    // Not for calicoctl, which may be installed with its own script.
    let completion = |shell| appliance_cli::completion_script(shell, &["appliance"]).unwrap_or_default();
    let texts = [
        ("lib/systemd/system/appliance.service", NODE_UNIT.replace("/usr/bin/appliance", &binary)),
        ("lib/systemd/system/appliance-firewall.service", BOOT_UNIT.to_owned()),
        ("lib/systemd/system/nftables.service.d/appliance.conf", NFTABLES_DROP_IN.to_owned()),
        ("share/bash-completion/completions/appliance", completion("bash")),
        ("share/fish/vendor_completions.d/appliance.fish", completion("fish")),
        // zsh loads the file during the first completion, which needs a result too.
        (
            "share/zsh/site-functions/_appliance",
            completion("zsh") + "\n_clap_dynamic_completer_appliance \"$@\"\n",
        ),
    ];

    let mut files: Vec<_> = texts.map(|(path, text)| (prefix.join(path), text.into_bytes())).into();
    let mut command = command.disable_help_subcommand(true);
    command.build();
    add_pages(&command, &prefix.join("share/man/man1"), &mut files)?;
    Ok(files)
}

/// Adds the manual pages of a command and of all its visible subcommands.
fn add_pages(command: &clap::Command, folder: &Path, files: &mut Vec<(PathBuf, Vec<u8>)>) -> io::Result<()> {
    // The examples are lines, which the page would otherwise join to paragraphs.
    let examples = command.get_after_help().map(ToString::to_string);
    let page = clap_mangen::Man::new(command.clone().after_help(None::<&str>));
    let mut text = Vec::new();
    page.render(&mut text)?;
    text.extend(examples.map(|examples| section("NOTES", &examples)).unwrap_or_default().bytes());

    // The main page begins with the everyday commands.
    if command.get_name() == "appliance" {
        let everyday =
            appliance_cli::MAIN_HELP.split_once("\n\n").map_or("", |(_about, rest)| rest.trim_end());
        let with_everyday = section("EVERYDAY COMMANDS", everyday) + ".SH SYNOPSIS";
        text = String::from_utf8_lossy(&text).replacen(".SH SYNOPSIS", &with_everyday, 1).into();
    }
    files.push((folder.join(page.get_filename()), text));
    command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set())
        .try_for_each(|sub| add_pages(sub, folder, files))
}

/// A section of a manual page that keeps its lines.
fn section(title: &str, text: &str) -> String {
    let escaped = text.replace('\\', "\\e").replace('-', "\\-").replace('\'', "\\(aq").replace('`', "\\(ga");
    format!(".SH {title}\n.nf\n\\&{}\n.fi\n", escaped.replace('\n', "\n\\&"))
}

/// The configuration file, with each setting as a comment.
pub(super) fn config() -> String {
    let mut text =
        "# The settings of the node, with their defaults. After a change: systemctl restart appliance\n\
                    # After a change of data-dir, run `appliance install` instead, which adapts the units.\n"
            .to_owned();
    for setting in SETTINGS.iter().filter(|setting| !setting.hidden) {
        let value = setting.default.or(setting.placeholder).unwrap_or_default();
        // YAML would read an IPv6 address in brackets as a list.
        let quote = if value.contains('[') { "\"" } else { "" };
        text += &format!("\n# {}\n#{}: {quote}{value}{quote}\n", setting.help, setting.name);
    }
    text
}

/// The content of [`DROP_INS`]. The path must need no quoting.
pub(super) fn drop_ins(data_dir: &str) -> [String; 2] {
    let head = "# Written by `appliance install`, for data-dir in config.yaml.\n[Unit]\n";
    let conditions = BOOT_UNIT.lines().filter(|line| line.starts_with("ConditionPathExists="));
    let conditions: String = conditions
        .map(|line| line.replace(&format!("{DATA_DIR}/"), &format!("{data_dir}/")) + "\n")
        .collect();
    [
        format!("{head}ConditionPathExists=\n{conditions}\n[Service]\n{VARIABLE}{data_dir}\n"),
        // With `ProtectHome=yes`, no folder below /home could be made visible.
        format!("{head}RequiresMountsFor={data_dir}\n\n[Service]\nProtectHome=tmpfs\nBindPaths={data_dir}\n"),
    ]
}

/// The data directory in the drop-in of the boot unit.
pub(super) fn data_dir_in(drop_in: &str) -> Option<&str> {
    drop_in.lines().find_map(|line| line.strip_prefix(VARIABLE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::layers::Layers;
    use crate::config::resolve;

    fn values(text: &str) -> Vec<Option<String>> {
        let config = resolve(&Layers { file: Some(("c.yaml".to_owned(), text.into())), ..Layers::default() });
        config
            .unwrap_or_else(|error| panic!("{error}"))
            .values
            .0
            .into_values()
            .map(|given| given.value)
            .collect()
    }

    #[test]
    fn each_default_in_the_configuration_can_be_uncommented() {
        assert_eq!(values(&config()), values(""));
        for setting in SETTINGS.iter().filter(|setting| !setting.hidden) {
            let changed =
                config().replace(&format!("\n#{}: ", setting.name), &format!("\n{}: ", setting.name));
            assert_ne!(changed, config(), "{} is missing", setting.name);
            if setting.default.is_some() {
                assert_eq!(values(&changed), values(""), "{}", setting.name);
            }
        }
    }
}
