//! Prints the result of a command as its view or as data.

use appliance_resources::yaml;
use clap::ValueEnum;
use serde_json::Value;

use super::Console;
use crate::output::json;
use crate::views::page::Page;
use crate::views::screen::Screen;

/// The output format of the commands that have a view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// A table or text.
    #[default]
    Table,
    /// A table with more columns.
    Wide,
    /// The response of the node as JSON.
    Json,
    /// The response of the node as YAML.
    Yaml,
}

impl OutputFormat {
    /// Whether this is JSON or YAML.
    pub(crate) fn is_data(self) -> bool {
        matches!(self, OutputFormat::Json | OutputFormat::Yaml)
    }

    pub(crate) fn is_wide(self) -> bool {
        self == OutputFormat::Wide
    }
}

impl Console {
    /// Prints the form that the flags ask for, and calculates only that one. The result of `--json` for a change has both.
    pub(crate) fn print(
        &mut self,
        format: OutputFormat,
        data: impl FnOnce() -> Value,
        view: impl FnOnce(Screen) -> Page,
    ) {
        match format {
            _ if self.is_json() => {
                self.note_json(data);
                self.show(view(self.screen()));
            }
            OutputFormat::Json => self.out(&json::render(&data())),
            OutputFormat::Yaml => self.out(&yaml::write(&data())),
            OutputFormat::Table | OutputFormat::Wide => self.show(view(self.screen())),
        }
    }

    /// Whether standard output has data and no view.
    pub(crate) fn prints_data(&self, format: OutputFormat) -> bool {
        self.is_json() || format.is_data()
    }
}
