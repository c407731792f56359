//! The *alarms* of this node: current problems that need an operator, such as a lost data directory.
//!
//! A task raises and clears its alarms under a fixed name. They appear in the log and in the node's report to the leader, and through that
//! report in `/cluster/status` on every node.

use std::collections::BTreeMap;

use appliance_resources::Message;
use tokio::sync::watch;

/// The texts of the alarms, by name.
type Texts = BTreeMap<&'static str, Vec<Message>>;

/// The alarms of this node. Clones share the same alarms.
#[derive(Clone, Debug, Default)]
pub struct Alarms(watch::Sender<Texts>);

impl Alarms {
    pub fn raise(&self, name: &'static str, text: impl Into<Message>) {
        self.set(name, vec![text]);
    }

    pub fn clear(&self, name: &'static str) {
        self.set(name, Vec::<Message>::new());
    }

    /// Replaces the alarms with this name, and logs the difference.
    pub fn set(&self, name: &'static str, texts: Vec<impl Into<Message>>) {
        let texts: Vec<Message> = texts.into_iter().map(Into::into).collect();
        self.0.send_if_modified(|alarms| {
            let old = alarms.entry(name).or_default();
            texts.iter().filter(|text| !old.contains(text)).for_each(|text| tracing::warn!("alarm: {text}"));
            old.iter().filter(|_| texts.is_empty()).for_each(|text| tracing::info!("alarm is over: {text}"));
            std::mem::replace(old, texts) != *old
        });
    }

    /// The texts of all alarms, in the order of their names.
    pub fn messages(&self) -> Vec<Message> {
        self.0.borrow().values().flatten().cloned().collect()
    }

    /// The texts of the alarms with this name.
    pub fn messages_of(&self, name: &str) -> Vec<Message> {
        self.0.borrow().get(name).cloned().unwrap_or_default()
    }

    /// Whether there is an alarm with this name.
    pub fn is_raised(&self, name: &str) -> bool {
        self.0.borrow().get(name).is_some_and(|texts| !texts.is_empty())
    }

    /// Notifies of each change.
    pub fn subscribe(&self) -> watch::Receiver<Texts> {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_lasts_until_it_is_cleared() {
        let alarms = Alarms::default();
        let clone = alarms.clone();
        alarms.raise("b", "second");
        alarms.raise("a", "first");
        alarms.raise("a", "first, again");
        assert_eq!(clone.messages(), ["first, again", "second"].map(Message::from));
        alarms.clear("a");
        alarms.clear("a");
        assert_eq!(clone.messages(), ["second"].map(Message::from));
    }
}
