//! The command line of `appliance run`. Each entry of the table `SETTINGS` becomes a flag, so clap's traits are implemented by hand.

use std::collections::BTreeMap;

use appliance_resources::compact::CollectMap;
use clap::{Arg, ArgMatches, FromArgMatches};

use crate::config::layers;
use crate::config::setting::Setting;
use crate::config::table::SETTINGS;

/// The arguments of `run`.
#[derive(Debug)]
pub(crate) struct RunArgs {
    /// The configuration file named on the command line.
    pub(crate) config: Option<String>,
    /// Setting name → value, for each flag on the command line.
    pub(crate) flags: BTreeMap<&'static str, String>,
}

impl clap::Args for RunArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        let config = Arg::new("config")
            .long("config")
            .value_name("PATH")
            .env("APPLIANCE_CONFIG")
            .hide_env_values(true)
            .help(format!("Configuration file [default: {}]", layers::CONFIG_FILE));
        command.arg(config).args(SETTINGS.iter().map(flag)).after_help(
            "Every flag is also an environment variable (--data-dir: APPLIANCE_DATA_DIR) and a key of the \
             configuration file (data-dir); the flag wins over the variable, the variable over the file.",
        )
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for RunArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<RunArgs, clap::Error> {
        let given = |setting: &Setting| {
            matches.get_one::<String>(setting.name).map(|value| (setting.name, value.clone()))
        };
        Ok(RunArgs {
            config: matches.get_one::<String>("config").cloned(),
            flags: SETTINGS.iter().filter_map(given).collect_map(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = RunArgs::from_arg_matches(matches)?;
        Ok(())
    }
}

/// The flag of a setting. A setting without a placeholder is a switch, whose value may be omitted.
fn flag(setting: &Setting) -> Arg {
    let help = match setting.default.filter(|_| setting.placeholder.is_some()) {
        Some(default) => format!("{} [default: {default}]", setting.help),
        None => setting.help.to_owned(),
    };
    let arg = Arg::new(setting.name).long(setting.name).help(help).hide(setting.hidden);
    match setting.placeholder {
        Some(placeholder) => arg.value_name(placeholder),
        // `--no-enforce=false` overrides a configuration file that contains `true`.
        None => {
            arg.value_name("true|false").num_args(0..=1).require_equals(true).default_missing_value("true")
        }
    }
}
