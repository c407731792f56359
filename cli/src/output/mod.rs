//! The formats that are no views: those of calicoctl and kubectl, data, and the details of `-o wide`. Nothing here prints.
//!
//! For `get`, `columns` selects the cells for each kind and `table` aligns them; `json` prints whole objects, and `go_template` what a
//! template selects. `summary` has the messages at the end of a command. `boxed_table` and `wrapped_text` are the layout of `ctl endpoint`.

pub(crate) mod boxed_table;
pub(crate) mod cluster_status;
pub(crate) mod columns;
mod control_characters;
pub(crate) mod csv;
mod go_float;
pub(crate) mod go_template;
pub(crate) mod json;
pub(crate) mod live_trace;
pub(crate) mod summary;
pub(crate) mod table;
pub(crate) mod test_report;
pub(crate) mod trace;
pub(crate) mod wrapped_text;

pub(crate) use appliance_resources::name_list::first_names;
pub(crate) use appliance_resources::text::printable;

pub(crate) use self::control_characters::without_control_characters;

/// The output format of `get`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Table,
    Wide,
    Yaml,
    Json,
    Name,
    /// These headings, in this order.
    CustomColumns(Vec<String>),
    /// The text of a Go template with valid syntax.
    GoTemplate(String),
}

impl Format {
    /// Parses `-o`, with calicoctl's error messages.
    pub(crate) fn parse(text: &str) -> Result<Format, String> {
        match text {
            "ps" => Ok(Format::Table),
            "wide" => Ok(Format::Wide),
            "yaml" | "yml" => Ok(Format::Yaml),
            "json" => Ok(Format::Json),
            "name" => Ok(Format::Name),
            other => match other.split_once('=').unwrap_or((other, "")) {
                ("custom-columns", "") => Err("need to specify at least one column".to_string()),
                ("custom-columns", headings) => {
                    Ok(Format::CustomColumns(headings.split(',').map(str::to_string).collect()))
                }
                ("go-template", "") => Err("need to specify a template".to_string()),
                ("go-template", text) => Format::go_template(text.to_string()),
                ("go-template-file", "") => Err("need to specify a template file".to_string()),
                ("go-template-file", path) => {
                    let text = std::fs::read_to_string(path);
                    Format::go_template(text.map_err(|error| format!("cannot read {path}: {error}"))?)
                }
                _ => Err(format!("unrecognized output format '{other}'")),
            },
        }
    }

    pub(crate) fn is_template(&self) -> bool {
        matches!(self, Format::GoTemplate(_))
    }

    fn go_template(text: String) -> Result<Format, String> {
        go_template::check(&text)?;
        Ok(Format::GoTemplate(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_are_parsed_with_calicoctl_errors() {
        assert_eq!(Format::parse("ps"), Ok(Format::Table));
        assert_eq!(Format::parse("yml"), Ok(Format::Yaml));
        let columns = Format::CustomColumns(vec!["NAME".to_string(), "IPS".to_string()]);
        assert_eq!(Format::parse("custom-columns=NAME,IPS"), Ok(columns));
        for (text, error) in [
            ("custom-columns", "need to specify at least one column"),
            ("custom-columns=", "need to specify at least one column"),
            ("go-template", "need to specify a template"),
            ("go-template=", "need to specify a template"),
            ("go-template-file=", "need to specify a template file"),
            ("xml", "unrecognized output format 'xml'"),
            ("table", "unrecognized output format 'table'"),
            ("yaml=x", "unrecognized output format 'yaml=x'"),
        ] {
            assert_eq!(Format::parse(text), Err(error.to_string()));
        }
    }
}
