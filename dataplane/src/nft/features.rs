//! Tries the kernel modules that the rules need. Without one, nft only says "No such file or directory".

use std::path::Path;

use crate::nft::command::accepts;
use crate::nft::netlink::queue_rule;

/// A part of the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The name of the module.
    pub module: &'static str,
    /// What needs it. `None`: each ruleset.
    pub needed_by: Option<&'static str>,
    /// A rule that needs it.
    rule: &'static str,
    /// How it appears in a transaction.
    word: &'static str,
}

/// An option of the kernel's configuration, which no module can add.
const LABELS: &str = "NF_CONNTRACK_LABELS";

/// The optional features on which the form of the rules depends.
#[derive(Clone, Copy, Debug)]
pub struct KernelSupport {
    /// Samples of packets.
    pub samples: bool,
    /// Labels of connections.
    pub labels: bool,
}

const FEATURES: [Feature; 7] = [
    Feature { module: "nft_ct", needed_by: None, rule: "ct state established", word: " ct " },
    Feature { module: "nft_fib_inet", needed_by: None, rule: "fib saddr type local", word: " fib " },
    Feature { module: "nft_log", needed_by: Some("rules with the action Log"), rule: "log", word: " log " },
    Feature {
        module: "nft_limit",
        needed_by: Some("rules with a limit, live traces and a limited rate of log lines"),
        rule: "limit rate 1/second",
        word: " limit ",
    },
    Feature {
        module: "nft_reject_inet",
        needed_by: Some("the deny action Reject"),
        rule: "reject",
        word: " reject ",
    },
    Feature { module: "nfnetlink_log", needed_by: Some("`ctl drops`"), rule: "log group 1", word: " group " },
    Feature {
        module: LABELS,
        needed_by: Some("`protect --forward closed`"),
        rule: "ct label 1",
        word: " ct label ",
    },
];

/// nft cannot try this one, because it cannot write the rule that replaces it.
const QUEUE: Feature = Feature {
    module: "nft_queue",
    needed_by: Some("outgoing rules by name"),
    rule: "queue",
    word: " queue ",
};

/// Each feature, and whether the kernel has it. Empty if nft cannot check any rule. Nothing is changed.
pub fn kernel_features(nft: &Path) -> Vec<(Feature, bool)> {
    let works = |features: &[Feature]| {
        let rules: String = features.iter().map(|feature| format!("{}\n", feature.rule)).collect();
        accepts(
            nft,
            &format!(
                "table inet appliance-probe {{\nchain input {{\ntype filter hook input priority 0\n{rules}}}\n}}\n"
            ),
        )
    };
    let all = works(&FEATURES);
    if !all && !works(&[]) {
        return Vec::new();
    }
    let tried = FEATURES.into_iter().map(|feature| (feature, all || works(&[feature])));
    tried.chain([(QUEUE, queue_rule::is_supported())]).collect()
}

/// The error for a transaction as text that needs a missing feature.
pub(super) fn missing_for(nft: &Path, commands: &str) -> Option<String> {
    let missing = kernel_features(nft)
        .into_iter()
        .find(|(feature, is_there)| !is_there && commands.contains(feature.word));
    missing.map(|(feature, _)| feature.problem())
}

impl KernelSupport {
    /// For a kernel that lacks these features.
    pub fn without(missing: &[Feature]) -> KernelSupport {
        let has = |module| missing.iter().all(|feature| feature.module != module);
        KernelSupport { samples: has("nfnetlink_log") && has("nft_limit"), labels: has(LABELS) }
    }
}

impl Feature {
    /// The message for a kernel without it.
    pub fn problem(&self) -> String {
        if let (LABELS, Some(user)) = (self.module, self.needed_by) {
            return format!("the kernel was built without {LABELS}, which is needed for {user}");
        }
        format!(
            "the kernel lacks the module {}, which is needed for {}: load it with modprobe, or reboot if the kernel was upgraded",
            self.module,
            self.needed_by.unwrap_or("each ruleset")
        )
    }
}
