//! What a command has done, as data. For example, `allow 443/tcp` returns a [`ResultLine`] with the action `Allow`, whose subject describes
//! the rule. A [`DifferenceLine`] is one line of a preview, such as `+ allow 443/tcp --to web1`.
//!
//! `Display` gives the texts of the fields `messages` and `difference` in the API and in `--json`.

use std::fmt;

use crate::expiry::Time;
use crate::schema::{object, string_enum};

object! {
    /// One thing that a command has done, or a note about it.
    pub struct ResultLine {
        /// What the command does with the subject. Later versions can have more actions.
        "action" => action: ResultAction,
        /// The host, rule, address or list. For a note, the whole text.
        "subject" => subject: String,
        /// False if the subject was as the command asks already.
        "changed" => changed: bool,
        /// The options and the ends of a rule or a block, in the order of time.
        "periods" => periods: Vec<ResultPeriod>,
        /// For a local command: how long its host keeps the change, such as 2h.
        "localFor" => local_for: Option<String>,
    }

    /// A time in which a rule or a block stays the same.
    pub struct ResultPeriod {
        /// The limit or the rejection of a rule, for people.
        "option" => option: String,
        /// The end, as in RFC 3339. If omitted, there is none.
        "end" => end: Option<String>,
    }

    /// One line of a difference.
    pub struct DifferenceLine {
        /// What happens to the subject.
        "sign" => sign: Sign,
        /// A command, or the kind and the name of an object that no command writes.
        "subject" => subject: String,
    }
}

string_enum! {
    /// What a command does with the subject of a result.
    #[derive(Default)]
    pub enum ResultAction {
        /// Protects a host.
        Protect,
        /// Observes a host.
        Observe,
        /// Opens all ports of a host.
        Unprotect,
        /// Adds a rule of `allow`.
        Allow,
        /// Adds a rule of `deny`.
        Deny,
        /// Adds a port forward.
        Forward,
        /// Adds a rule that masquerades.
        Masquerade,
        /// Replaces a port forward by one with another target.
        Replace,
        /// Removes a rule.
        Remove,
        /// Blocks an address.
        Block,
        /// Blocks a list.
        BlockList,
        /// Ends a block.
        Unblock,
        /// Exempts a network from blocks.
        Exempt,
        /// Ends that exemption.
        EndExemption,
        /// Sets who reaches the ports of the cluster.
        AdmitToCluster,
        /// Takes the exempted networks out of stored blocks.
        TakeOut,
        /// Stores a list for rules.
        StoreList,
        /// Deletes such a list.
        RemoveList,
        /// Stores imported rules in their order.
        Import,
        /// Makes the cluster equal to a rules file.
        Sync,
        /// A note, or an action of a later version. A client prints its message.
        #[default]
        #[serde(other)]
        Other,
    } or Default

    /// What happens to the subject of a line in a difference.
    #[derive(Default)]
    pub enum Sign {
        /// It begins.
        Added,
        /// It ends.
        Removed,
        /// It gets another content.
        #[default]
        #[serde(other)]
        Changed,
    } or Default
}

impl ResultLine {
    /// A result without an option or an end.
    pub fn new(action: ResultAction, subject: impl Into<String>, changed: bool) -> ResultLine {
        ResultLine { action, subject: subject.into(), changed, ..ResultLine::default() }
    }

    /// The same result with this end, if there is one.
    pub fn until(mut self, end: Option<Time>) -> ResultLine {
        self.periods
            .extend(end.map(|end| ResultPeriod { option: String::new(), end: Some(end.to_string()) }));
        self
    }

    /// The words that stand before the subject in `messages`.
    pub fn label(&self) -> &'static str {
        let either = |changed, unchanged| if self.changed { changed } else { unchanged };

        match self.action {
            ResultAction::Protect => either("Protected", "Already protected"),
            ResultAction::Observe => either("Observed", "Already observed"),
            ResultAction::Unprotect => either("Not protected any more", "Not protected"),
            ResultAction::Allow => either("Allowed", "Already allowed"),
            ResultAction::Deny => either("Denied", "Already denied"),
            ResultAction::Forward => either("Forwarded", "Already forwarded"),
            ResultAction::Masquerade => either("Masqueraded", "Already masqueraded"),
            ResultAction::Replace => "Replaced",
            ResultAction::Remove => either("Removed", "No such rule"),
            ResultAction::Block => either("Blocked", "Already blocked"),
            ResultAction::BlockList => "Blocked",
            ResultAction::Unblock => either("Unblocked", "Not blocked"),
            ResultAction::AdmitToCluster => "The cluster's ports are open to",
            ResultAction::Exempt => "Never blocked",
            ResultAction::EndExemption => "Can be blocked",
            ResultAction::TakeOut => "Taken out of",
            ResultAction::StoreList => "List",
            ResultAction::RemoveList => either("Removed list", "No such list"),
            ResultAction::Import => "Ordered rules",
            ResultAction::Sync => either("The cluster follows the file", "The cluster is equal to the file"),
            ResultAction::Other => "",
        }
    }

    /// The subject with its periods, such as `80/tcp, rejected, until TIME; then without an option`. `end_text` formats the end time of
    /// each period.
    pub fn details(&self, end_text: &dyn Fn(&str) -> String) -> String {
        let mut text = self.subject.clone();
        for (index, ResultPeriod { option, end }) in self.periods.iter().enumerate() {
            let mut parts = vec![option.clone(), end.as_deref().map(end_text).unwrap_or_default()];
            parts.retain(|part| !part.is_empty());

            text += match (index, parts.is_empty()) {
                (0, true) => "",
                (0, false) if self.is_block() => " ",
                (0, false) => ", ",
                (_, true) => "; then without an option",
                (_, false) => "; then ",
            };
            text += &parts.join(", ");
        }

        if let Some(duration) = &self.local_for {
            text += &format!(", only on this host, for {duration}");
        }
        text
    }

    fn is_block(&self) -> bool {
        matches!(self.action, ResultAction::Block | ResultAction::BlockList)
    }
}

impl fmt::Display for ResultLine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = self.label();
        let until = |end: &str| format!("until {end}");

        // The end of a block stands before its subject.
        if self.is_block()
            && let Some(period) = self.periods.first()
        {
            let end = period.end.as_deref().map_or("without an end".to_owned(), until);
            return write!(formatter, "{label} {end}: {}", self.details(&|_| String::new()));
        }

        let details = self.details(&until);
        match self.action {
            ResultAction::Other => formatter.write_str(&details),
            ResultAction::StoreList => write!(formatter, "{label} {details}"),
            ResultAction::Sync if !self.changed => formatter.write_str(label),
            _ => write!(formatter, "{label}: {details}"),
        }
    }
}

impl Sign {
    /// A line with this sign.
    pub fn line(self, subject: impl Into<String>) -> DifferenceLine {
        DifferenceLine { sign: self, subject: subject.into() }
    }

    /// `+`, `-` or `~`.
    pub fn symbol(self) -> char {
        match self {
            Sign::Added => '+',
            Sign::Removed => '-',
            Sign::Changed => '~',
        }
    }
}

impl fmt::Display for DifferenceLine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.sign.symbol(), self.subject)
    }
}
