//! Formats a `Fact` as one line for a pipe, such as `Never blocked: 192.0.2.0/24`.

use appliance_resources::Message;

use crate::facts::fact::Fact;

/// Pads the title, so that the texts of all facts begin in the same column.
pub(super) fn fact_line(fact: Fact) -> Message {
    let title = format!("{}:", fact.kind.title());
    Message::from(format!("{title:18} ")).then(fact.text)
}
