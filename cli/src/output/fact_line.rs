//! A fact as one line in a pipe.

use appliance_resources::Message;

use crate::facts::fact::Fact;

/// The text begins in the same column as that of the other facts.
pub(super) fn fact_line(fact: Fact) -> Message {
    let title = format!("{}:", fact.kind.title());
    Message::from(format!("{title:18} ")).then(fact.text)
}
