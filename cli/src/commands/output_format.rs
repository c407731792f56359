//! The flag `-o` of the commands whose response is no object of the API.

use appliance_resources::yaml;
use serde_json::Value;

use crate::args::cluster::OutputFormat;
use crate::output::json;

/// Prints a response in the chosen format. `text` produces the table; its argument is true for the wide one.
pub(super) fn render(output: OutputFormat, answer: &Value, text: impl FnOnce(bool) -> String) -> String {
    match output {
        OutputFormat::Table => text(false),
        OutputFormat::Wide => text(true),
        OutputFormat::Json => json::render(answer),
        OutputFormat::Yaml => yaml::write(answer),
    }
}
