//! The options of one rule over time.
//!
//! A command with `--for` leaves the earlier state when it ends, also on a host without a quorum. So the policy has its rules once
//! for each period, in the order of their ends, and the first rule that has not ended decides.

use appliance_resources::command::RuleSpec;
use appliance_resources::command_result::ResultPeriod;
use appliance_resources::expiry::Time;
use appliance_resources::protection::COMMAND;
use appliance_resources::rule::options::{Limit, RuleOptions};
use appliance_resources::{AnyResource, Rule};

use crate::plan::lasts;
use crate::rule_command::flag_words;

/// An Allow with a limit comes before those without an order.
const LIMIT_ORDER: f64 = 1_000_000.0;

/// The order of a policy that outlasts its limit is this number minus the end of the limit.
const ENDING_LIMIT_ORDER: f64 = 1e12;

/// The option of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RuleOption {
    Plain,
    Limit(Limit),
    Reject,
}

impl RuleOption {
    pub(crate) fn of(rule: &Rule) -> RuleOption {
        let RuleOptions { rejects, limit, expires: _ } = rule.options();
        match limit {
            Some(limit) => RuleOption::Limit(limit),
            None if rejects => RuleOption::Reject,
            None => RuleOption::Plain,
        }
    }

    /// The flags of a command with this option.
    pub(crate) fn flags(self) -> Vec<String> {
        flag_words(self.added_to(RuleSpec::default()))
    }

    pub(crate) fn added_to(self, rule: RuleSpec) -> RuleSpec {
        match self {
            RuleOption::Plain => rule,
            RuleOption::Limit(limit) => RuleSpec { limit: Some(limit.to_string()), ..rule },
            RuleOption::Reject => RuleSpec { reject: Some(true), ..rule },
        }
    }
}

/// A period begins at the end of the one before it.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Period {
    option: RuleOption,
    end: Option<Time>,
}

/// Periods in the order of their ends. Only the last one can be without an end.
#[derive(Debug, Default)]
pub(crate) struct Periods(Vec<Period>);

impl Periods {
    /// Reads them from a policy.
    pub(crate) fn of(policy: &AnyResource) -> Periods {
        let mut periods: Vec<Period> = Vec::new();
        for rule in policy.rules() {
            let (option, end) = (RuleOption::of(rule), rule.options().expires);
            if periods.last().is_none_or(|last| !lasts(last.end, end)) {
                periods.push(Period { option, end });
            }
        }
        Periods(periods)
    }

    pub(crate) fn remove_ended(&mut self, now: Time) {
        self.0.retain(|period| period.end.is_none_or(|end| now < end));
    }

    /// Makes the rule last at least until `end`. An option replaces the existing ones until then.
    pub(crate) fn set(&mut self, option: Option<RuleOption>, end: Option<Time>) {
        if let Some(option) = option {
            self.0.retain(|period| !lasts(end, period.end));
            self.0.insert(0, Period { option, end });
        } else if self.0.last().is_none_or(|last| !lasts(last.end, end)) {
            // A longer time extends the rule as it is. An option that was given for a time never becomes permanent.
            let option = match (self.0.last(), end) {
                (Some(last), Some(_)) => last.option,
                _ => RuleOption::Plain,
            };
            self.0.push(Period { option, end });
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
    pub(crate) fn set_permanent(&mut self, option: Option<RuleOption>) {
        self.0.retain(|period| period.end.is_some());
        if let Some(option) = option {
            self.0.push(Period { option, end: None });
        }
        self.join_equal();
    }

    /// The option of the period without an end.
    pub(crate) fn permanent(&self) -> Option<RuleOption> {
        self.0.last().filter(|last| last.end.is_none()).map(|last| last.option)
    }

    /// The option and the end of the first period.
    pub(crate) fn first(&self) -> Option<(RuleOption, Option<Time>)> {
        self.0.first().map(|period| (period.option, period.end))
    }

    fn join_equal(&mut self) {
        let same_options = self.0.chunk_by(|one, next| one.option == next.option);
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
        match self.0.last()?.option {
            RuleOption::Plain => None,
            RuleOption::Limit(_) => Some("--no-limit"),
            RuleOption::Reject => Some("--no-reject"),
        }
    }

    /// The options for the rules of each period.
    pub(crate) fn options(&self) -> impl Iterator<Item = RuleOptions> {
        self.0.iter().map(|period| RuleOptions {
            rejects: period.option == RuleOption::Reject,
            limit: if let RuleOption::Limit(limit) = period.option { Some(limit) } else { None },
            expires: period.end,
        })
    }

    /// The order of the policy. Without a quorum, the policy keeps it after the end of its limit. Its rules without a limit must
    /// then come after all limits that last longer.
    pub(crate) fn order(&self) -> Option<f64> {
        let limit = self.0.iter().rfind(|period| matches!(period.option, RuleOption::Limit(_)))?;
        match limit.end {
            Some(end) if limit.end != self.end() => Some(ENDING_LIMIT_ORDER - end.0 as f64),
            _ => Some(LIMIT_ORDER),
        }
    }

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

/// Such an object without the periods that have ended. `None` if nothing is left of it.
pub fn remainder(object: AnyResource, now: Time) -> Option<AnyResource> {
    let mut periods = Periods::of(&object);
    let AnyResource::GlobalNetworkPolicy(mut policy) = object else { return None };
    let spec = &mut policy.spec;
    if spec.order == periods.order() {
        periods.remove_ended(now);
        spec.order = periods.order();
    }
    for rules in [&mut spec.ingress, &mut spec.egress] {
        rules.retain(|rule| rule.options().expires.is_none_or(|end| now < end));
    }
    if spec.ingress.is_empty() && spec.egress.is_empty() { None } else { Some(policy.into()) }
}
