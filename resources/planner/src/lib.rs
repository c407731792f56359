//! The planner turns a command such as `allow 443/tcp`, together with the stored objects, into changes of objects and warnings. It has no
//! clock and no I/O.
//!
//! ```text
//!   CommandSpec ─► Request::parse ─► Request::plan ─► ObjectPlan: changes, conditions, results, warnings
//!                        │              ▲       ▲
//!                  Request::needs ─► Facts    Source: the stored objects
//! ```
//!
//! | command | objects |
//! |---|---|
//! | [`protect`], and a join ([`unattended`]) | a HostEndpoint `*`, a FelixConfiguration and two shared policies |
//! | `allow`, `deny` ([`rule`]) | a GlobalNetworkPolicy for each port. Its name follows from the rule, so a repetition finds it |
//! | `port-forward`, `masquerade` ([`nat`]) | a NatPolicy for each port and IP version |
//! | [`block`] | a GlobalNetworkSet for each address, or some for a [`list`] |
//! | [`list`] | the GlobalNetworkSets of a list for rules |
//! | `--url`, `refresh` | also a ListSource ([`list_source`]). The node downloads, and reads the files with [`list_file`] |
//! | [`never_block`] | the SafetySettings |
//! | `import` ([`batch`]) | those of `protect`, `allow`, `deny` and `block`, and policies with the ordered rules |
//! | `suggest --enforce` ([`suggested_policy`]) | those of `allow`, the observed endpoints, and a policy with the other rules |
//! | `join --keep-rules` ([`handover`]) | those of a single host, limited to that host |
//! | [`cluster_access`] | the ClusterAccess |
//! | `member remove --purge` ([`purge`]) | all that belong to one host |
//! | [`rollback`] | all kinds of policy |
//! | `export`, `sync` ([`rules_file`]) | those of `protect`, `allow`, `deny`, `block`, `list` and `cluster-access` |
//!
//! [`as_command`] goes the other way, from an object to its command.
//!
//! In this crate, a *plan* is an [`ObjectPlan`](plan::ObjectPlan): the objects that a command writes. The *plan* of the manual, which says
//! who gains and loses access, is calculated elsewhere.
//!
//! A request does not change after it is parsed, and a plan does not change after it is returned. The node gathers the [`facts`] before it
//! plans, and puts the warnings of its own checks into the response.
//!
//! A node plans inside its write pipeline. `ctl` plans for a node that is too old for that, for `suggest --enforce`, and for each undo on the web page.
//!
//! Only the evaluator says which rule wins. The planner lists the rules that it announces, and never compares policies with each other.
//!
//! # Adding a command
//!
//! 1. Add its fields to `resources/src/command.rs`. A list whose omission means "all" needs `if_empty`.
//! 2. Parse the fields in `request/fields.rs`, and plan the command in a file of its own. Add its line to `as_command.rs`.
//! 3. Add its flags to `cli/src/args/firewall.rs`. A file in `cli/src/commands/firewall` copies them into the request.
//! 4. If the plan needs facts that are not in the store, add a [`request::Need`]. The compiler reports each place that must answer it.
//! 5. Add a `ResultAction` to `resources/src/command_result.rs`. The compiler asks for its words in the API and in the view.
//! 6. Check `appliance/registry/src/write/command.rs`, which has special cases for `protect`, `unprotect`, `sync` and `refresh`.
//! 7. Add cases to `testdata`, and an action with its model to `tests/commands`.
//!
//! `CONTRIBUTING.md` has the steps for a new flag of `allow`.

pub mod as_command;
mod batch;
pub mod block;
pub mod cluster_access;
pub mod facts;
mod fleet;
mod forward_policies;
pub mod handover;
mod interfaces;
pub mod list;
pub mod list_file;
mod list_removal;
pub mod list_source;
pub mod local;
pub mod nat;
pub mod nets;
pub mod never_block;
pub mod peers;
pub mod plan;
pub mod ports;
pub mod protect;
pub mod purge;
mod replacement;
pub mod request;
pub mod rollback;
pub mod rule;
pub mod rule_command;
pub mod rules_file;
mod sharp_change;
pub mod sites;
pub mod source;
pub mod suggested_policy;
pub mod suggestion;
pub mod text;
pub mod token_options;
pub mod unattended;
mod unprotect;
