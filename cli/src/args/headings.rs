//! The headings under which `--help` groups the flags of a command. The short help of `-h` has only the flags without a heading.

pub(super) const MORE: &str = "More options";
pub(super) const FORWARDING: &str = "Forwarded connections";
pub(super) const LISTS: &str = "Lists of addresses";
pub(super) const PROGRAMS: &str = "For programs such as fail2ban";
pub(super) const CHECKS: &str = "Checking and waiting";
pub(super) const TRIAL: &str = "Trial";
pub(super) const WAY: &str = "The way of the packet";
pub(super) const YAML: &str = "With YAML";
