//! Divides the life of a rule into *periods*, each with its own options and its own end.
//!
//! For example, `allow 22/tcp --limit 6/30s --for 1h` gives an existing permanent rule two periods: one hour with the limit, and the time
//! after it without. The earlier state must return even on a host without a quorum, where nothing can be written. So the policy has a copy
//! of its rules for each period, in the order of their ends, and the first rule that has not ended decides.

use appliance_resources::command::RuleSpec;
use appliance_resources::command_result::ResultPeriod;
use appliance_resources::expiry::Time;
use appliance_resources::protection::COMMAND;
use appliance_resources::rule::options::{Limit, RuleOptions};
use appliance_resources::{AnyResource, Rule};

use crate::plan::lasts;
use crate::rule_command::flag_words;

/// The `order` of a policy with a limit. It puts the policy before those without an order, which would allow without a limit.
const LIMIT_ORDER: f64 = 1_000_000.0;

/// If a policy lasts longer than its limit, its `order` is this number minus the end of the limit. So a later end comes first.
const ENDING_LIMIT_ORDER: f64 = 1e12;

/// The options of a rule that exclude each other: none, `--limit` or `--reject`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RuleOption {
    Plain,
    Limit(Limit),
    Reject,
}

impl RuleOption {
    pub(crate) fn of(rule: &Rule) -> RuleOption {
        let RuleOptions { rejects, limit, past_docker: _, expires: _ } = rule.options();
        match limit {
            Some(limit) => RuleOption::Limit(limit),
            None if rejects => RuleOption::Reject,
            None => RuleOption::Plain,
        }
    }
}

/// All that can differ between the periods of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) option: RuleOption,
    /// Whether the forwarded connections of the rule also pass the FORWARD policy of Docker.
    pub(crate) past_docker: bool,
}

impl Options {
    pub(crate) const NONE: Options = Options { option: RuleOption::Plain, past_docker: false };

    /// The flags of a command with these options.
    pub(crate) fn flags(self) -> Vec<String> {
        flag_words(self.added_to(RuleSpec::default()))
    }

    pub(crate) fn added_to(self, rule: RuleSpec) -> RuleSpec {
        let rule = RuleSpec { past_docker: self.past_docker.then_some(true), ..rule };

        match self.option {
            RuleOption::Plain => rule,
            RuleOption::Limit(limit) => RuleSpec { limit: Some(limit.to_string()), ..rule },
            RuleOption::Reject => RuleSpec { reject: Some(true), ..rule },
        }
    }
}

/// The options that a command sets explicitly. A field that is `None` keeps the value of the existing rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NamedOptions {
    pub(crate) option: Option<RuleOption>,
    pub(crate) past_docker: Option<bool>,
}

impl NamedOptions {
    pub(crate) fn is_empty(self) -> bool {
        self == NamedOptions::default()
    }

    pub(crate) fn applied_to(self, earlier: Options) -> Options {
        Options {
            option: self.option.unwrap_or(earlier.option),
            past_docker: self.past_docker.unwrap_or(earlier.past_docker),
        }
    }
}

/// A time in which a rule has the same options. It begins at the end of the period before it.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Period {
    options: Options,
    end: Option<Time>,
}

/// Periods in the order of their ends. Only the last one can be without an end.
#[derive(Debug, Default)]
pub(crate) struct Periods(Vec<Period>);

impl Periods {
    /// Reads the periods from the rules of a policy.
    pub(crate) fn of(policy: &AnyResource) -> Periods {
        let mut periods: Vec<Period> = Vec::new();
        for rule in policy.rules() {
            let RuleOptions { past_docker, expires: end, .. } = rule.options();
            if periods.last().is_none_or(|last| !lasts(last.end, end)) {
                periods.push(Period { options: Options { option: RuleOption::of(rule), past_docker }, end });
            }
        }
        Periods(periods)
    }

    pub(crate) fn remove_ended(&mut self, now: Time) {
        self.0.retain(|period| period.end.is_none_or(|end| now < end));
    }

    /// Makes the rule last at least until `end`. The named options replace the existing ones until then.
    pub(crate) fn set(&mut self, named: NamedOptions, end: Option<Time>) {
        // First make sure that one period ends exactly at `end`, by splitting a period or by adding one.
        match self.0.iter().position(|period| lasts(period.end, end)) {
            Some(position) if self.0[position].end == end => {}
            Some(position) => self.0.insert(position, Period { end, ..self.0[position] }),
            None => {
                // A longer time extends the rule as it is. An option that was given for a time never becomes permanent.
                let options = match (self.0.last(), end) {
                    (Some(last), Some(_)) => last.options,
                    _ => Options::NONE,
                };
                self.0.push(Period { options, end });
            }
        }

        for period in self.0.iter_mut().filter(|period| lasts(end, period.end)) {
            period.options = named.applied_to(period.options);
        }
        self.join_equal();
    }

    /// Makes the rule end at this time at the latest.
    pub(crate) fn end_at(&mut self, end: Time) {
        if let Some(last) = self.0.iter().position(|period| lasts(period.end, Some(end))) {
            self.0.truncate(last + 1);
            self.0[last].end = Some(end);
        }
    }

    /// Replaces or removes the period without an end. Those with an end stay.
    pub(crate) fn set_permanent(&mut self, options: Option<Options>) {
        self.0.retain(|period| period.end.is_some());
        if let Some(options) = options {
            self.0.push(Period { options, end: None });
        }
        self.join_equal();
    }

    /// The options of the period without an end.
    pub(crate) fn permanent(&self) -> Option<Options> {
        self.0.last().filter(|last| last.end.is_none()).map(|last| last.options)
    }

    /// The options and the end of the first period.
    pub(crate) fn first(&self) -> Option<(Options, Option<Time>)> {
        self.0.first().map(|period| (period.options, period.end))
    }

    /// Merges consecutive periods that have the same options.
    fn join_equal(&mut self) {
        let same_options = self.0.chunk_by(|one, next| one.options == next.options);
        self.0 = same_options.filter_map(<[Period]>::last).copied().collect();
    }

    /// When the whole rule ends, if it does.
    pub(crate) fn end(&self) -> Option<Time> {
        self.0.last()?.end
    }

    pub(crate) fn is_permanent(&self) -> bool {
        self.permanent().is_some()
    }

    /// The flag that removes the option of the last period, if there is one.
    pub(crate) fn flag_without_option(&self) -> Option<&'static str> {
        match self.0.last()?.options.option {
            RuleOption::Plain => None,
            RuleOption::Limit(_) => Some("--no-limit"),
            RuleOption::Reject => Some("--no-reject"),
        }
    }

    /// The options for the rules of each period.
    pub(crate) fn options(&self) -> impl Iterator<Item = RuleOptions> {
        self.0.iter().map(|period| RuleOptions {
            rejects: period.options.option == RuleOption::Reject,
            limit: if let RuleOption::Limit(limit) = period.options.option { Some(limit) } else { None },
            past_docker: period.options.past_docker,
            expires: period.end,
        })
    }

    /// The `order` of the policy, or `None` if no period has a limit.
    ///
    /// Without a quorum, the policy keeps this order after its limit has ended. Its rules without a limit must then come after all limits
    /// that last longer.
    pub(crate) fn order(&self) -> Option<f64> {
        let limit = self.0.iter().rfind(|period| matches!(period.options.option, RuleOption::Limit(_)))?;
        match limit.end {
            Some(end) if limit.end != self.end() => Some(ENDING_LIMIT_ORDER - end.0 as f64),
            _ => Some(LIMIT_ORDER),
        }
    }

    /// The periods as the response to a command lists them.
    pub(crate) fn for_result(&self) -> Vec<ResultPeriod> {
        let period = |options: RuleOptions| ResultPeriod {
            option: RuleOptions { expires: None, ..options }.to_string(),
            end: options.expires.map(|end| end.to_string()),
        };
        self.options().map(period).collect()
    }
}

/// When the leader must next change a block or the policy of a command. Other policies keep their expired rules, because their
/// authors may keep them in files.
pub fn next_end(object: &AnyResource) -> Option<Time> {
    let is_temporary = object.block().is_some() || object.meta().annotations.contains_key(COMMAND);
    if is_temporary { object.expiries().min() } else { None }
}

/// What is left of a command's policy after the periods that have ended are removed. `None` if nothing is left, and for other kinds.
pub fn remainder(object: AnyResource, now: Time) -> Option<AnyResource> {
    let mut periods = Periods::of(&object);
    let AnyResource::GlobalNetworkPolicy(mut policy) = object else { return None };
    let spec = &mut policy.spec;

    // An order that does not follow from the periods stays as it is.
    if spec.order == periods.order() {
        periods.remove_ended(now);
        spec.order = periods.order();
    }

    for rules in [&mut spec.ingress, &mut spec.egress] {
        rules.retain(|rule| rule.options().expires.is_none_or(|end| now < end));
    }
    if spec.ingress.is_empty() && spec.egress.is_empty() { None } else { Some(policy.into()) }
}
