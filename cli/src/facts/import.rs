//! The sections in which `import` describes its result and the next steps. `output::import` and `views::import` print them.

use appliance_importer::ShellLine;
use appliance_resources::Message;

pub(crate) enum ImportSection {
    /// An empty line after the output of the change.
    Gap,
    Sentence(Message),
    /// A heading with the items below it. Without items, it is not printed.
    List(&'static str, Vec<Item>),
}

pub(crate) enum Item {
    Sentence(Message),
    /// A step, or a rule in the form of a command.
    Shell(ShellLine),
}
