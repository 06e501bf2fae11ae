//! `--fail-if`: conditions under which a comparison fails.

use std::fmt::Display;
use std::str::FromStr;

use super::metrics::BURST_KEY;
use super::{Comparison, MetricRow};
use crate::args::DurationArg;

/// The prefix of a condition that tests the second result's value instead of the change.
const ABSOLUTE_LIMIT_PREFIX: &str = "value:";

/// A `--fail-if` condition on a metric's change, such as `append.mb_per_s<-5%`, or on its value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FailIfCondition {
    expression: String,
    metric_key: String,
    operator: Operator,
    limit: f64,
    /// Whether the limit was given as a time, and so is in microseconds.
    is_time: bool,
    quantity: TestedQuantity,
}

/// The quantity that a condition compares with its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TestedQuantity {
    /// The change as a percentage of the first result's value.
    PercentChange,
    /// The change in the metric's unit.
    AbsoluteChange,
    /// The value in the second result.
    NewValue,
    /// A bare number, which is a limit on the value if there is only one result.
    Ambiguous,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Operator {
    fn holds(self, change: f64, limit: f64) -> bool {
        match self {
            Operator::Less => change < limit,
            Operator::LessOrEqual => change <= limit,
            Operator::Greater => change > limit,
            Operator::GreaterOrEqual => change >= limit,
        }
    }
}

const SYNTAX_HINT: &str =
    "use the form `append.mb_per_s<-5%`, `durable.p99>10ms` or `value:append.mb_per_s<1000`";

impl FromStr for FailIfCondition {
    type Err = String;

    fn from_str(text: &str) -> Result<FailIfCondition, String> {
        let at = text.find(['<', '>']).ok_or_else(|| format!("missing < or >; {SYNTAX_HINT}"))?;
        let (key, rest) = text.split_at(at);
        let (operator, limit) = match rest.as_bytes() {
            [b'<', b'=', ..] => (Operator::LessOrEqual, &rest[2..]),
            [b'>', b'=', ..] => (Operator::GreaterOrEqual, &rest[2..]),
            [b'<', ..] => (Operator::Less, &rest[1..]),
            _ => (Operator::Greater, &rest[1..]),
        };
        let key = key.trim();
        let limit = limit.trim();
        let of_value = key.strip_prefix(ABSOLUTE_LIMIT_PREFIX).map(str::trim_start);
        let key = of_value.unwrap_or(key).trim_start_matches('.');
        if key.is_empty() {
            return Err(format!("missing metric before the operator; {SYNTAX_HINT}"));
        }
        let number = limit.strip_suffix('%').map(str::trim_end);
        let parsed = number.unwrap_or(limit).parse::<f64>().ok().filter(|limit| limit.is_finite());
        let time_us = parse_signed_time_us(limit);
        let limit_value = parsed.or(time_us).ok_or_else(|| {
            format!("`{limit}` is not a number, time or percentage; {SYNTAX_HINT}")
        })?;
        let is_time = parsed.is_none();
        let quantity = match (of_value, number) {
            (Some(_), Some(_)) => {
                return Err(format!(
                    "a `{ABSOLUTE_LIMIT_PREFIX}` limit is in the metric's unit; {SYNTAX_HINT}"
                ));
            }
            (Some(_), None) => TestedQuantity::NewValue,
            (None, Some(_)) => TestedQuantity::PercentChange,
            (None, None) if limit.starts_with(['+', '-']) => TestedQuantity::AbsoluteChange,
            (None, None) if is_time => TestedQuantity::NewValue,
            (None, None) => TestedQuantity::Ambiguous,
        };
        Ok(FailIfCondition {
            expression: text.to_owned(),
            metric_key: key.to_owned(),
            operator,
            limit: limit_value,
            is_time,
            quantity,
        })
    }
}

fn parse_signed_time_us(text: &str) -> Option<f64> {
    let time: DurationArg = text.strip_prefix(['+', '-']).unwrap_or(text).parse().ok()?;
    let sign = if text.starts_with('-') { -1.0 } else { 1.0 };
    Some(sign * time.0.as_nanos() as f64 / 1e3)
}

/// The result of evaluating a condition for one metric.
#[derive(Debug, Clone, PartialEq, serde::Serialize, schemars::JsonSchema)]
pub(crate) struct FailIfResult {
    pub(crate) expression: String,
    pub(crate) key: String,
    pub(crate) holds: bool,
    /// Whether the measurements cannot decide: `holds` is false, but the confidence interval is
    /// missing or includes changes that would meet the condition.
    pub(crate) inconclusive: bool,
    /// A human-readable explanation.
    pub(crate) why: String,
}

impl FailIfResult {
    /// A warning if the runs cannot decide the condition.
    pub(crate) fn inconclusive_warning(&self) -> Option<String> {
        let FailIfResult { expression, key, .. } = self;
        self.inconclusive.then(|| {
            format!("cannot tell whether '{expression}' holds: {key} is too noisy or has too few rounds; measure more")
        })
    }
}

/// The error for a condition that cannot be evaluated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct FailIfError(String);

impl FailIfCondition {
    /// Evaluates the condition for each metric whose key equals or ends with the condition's key.
    /// For example, `p99` matches the p99 of every phase.
    pub(crate) fn evaluate(
        &self,
        comparison: &Comparison,
    ) -> Result<Vec<FailIfResult>, FailIfError> {
        let is_single = comparison.old_results_name.is_none();
        match self.quantity {
            TestedQuantity::Ambiguous if !is_single => {
                return Err(self.error(format_args!(
                    "write '{ABSOLUTE_LIMIT_PREFIX}{}' for a limit on B, or +{} for a change from \
                     A to B",
                    self.expression, self.limit
                )));
            }
            TestedQuantity::PercentChange | TestedQuantity::AbsoluteChange if is_single => {
                return Err(self.error("a limit on a change needs two results"));
            }
            _ => {}
        }
        let rows: Vec<&MetricRow> =
            comparison.rows.iter().filter(|row| self.matches_key(&row.key)).collect();
        if rows.is_empty() {
            let keys: Vec<&str> = comparison.rows.iter().map(|row| row.key.as_str()).collect();
            let which = if is_single { "the result has no" } else { "neither result has" };
            return Err(self.error(format_args!(
                "{which} {}; available metrics: {}",
                self.metric_key,
                keys.join(", ")
            )));
        }
        rows.iter().map(|row| self.evaluate_row(row)).collect()
    }

    fn error(&self, problem: impl Display) -> FailIfError {
        FailIfError(format!("--fail-if {}: {problem}", self.expression))
    }

    fn matches_key(&self, key: &str) -> bool {
        let short = key.replace(".latency_us.", ".");
        let ends =
            |key: &str| key == self.metric_key || key.ends_with(&format!(".{}", self.metric_key));
        // A short key such as `mb_per_s` means the printed rates, so a burst must be named.
        (ends(key) || ends(&short)) && (key != BURST_KEY || self.metric_key.contains("burst"))
    }

    fn evaluate_row(&self, row: &MetricRow) -> Result<FailIfResult, FailIfError> {
        let key = &row.key;
        if self.is_time && !key.contains("_us") {
            return Err(self.error(format_args!("{key} is not a time")));
        }
        let side = if row.new_value.is_none() { "second" } else { "first" };
        let missing = || self.error(format_args!("the {side} result has no {key}"));

        let result = |holds, why| FailIfResult {
            expression: self.expression.clone(),
            key: row.key.clone(),
            holds,
            inconclusive: false,
            why,
        };
        if matches!(self.quantity, TestedQuantity::NewValue | TestedQuantity::Ambiguous) {
            let b = row.new_value.ok_or_else(missing)?;
            return Ok(result(
                self.operator.holds(b, self.limit),
                format!("the value is {}", row.format(b)),
            ));
        }
        let is_percent = self.quantity == TestedQuantity::PercentChange;
        let (Some(a), Some(b)) = (row.old_value, row.new_value) else { return Err(missing()) };
        let change = if is_percent { row.change_percent() } else { Some(b - a) };
        let change = change.ok_or_else(|| {
            self.error(format_args!(
                "{key} was 0, so a percentage change is undefined; use a limit without %"
            ))
        })?;
        let is_beyond = self.operator.holds(change, self.limit);
        // A change counts as noise if the confidence interval of the ratio includes 1, which means
        // no change.
        let is_noise =
            row.ratio_confidence_interval.is_some_and(|(low, high)| low <= 1.0 && 1.0 <= high);
        let holds = is_beyond && !is_noise;
        let reaches_limit = |ratio: f64| {
            self.operator.holds((ratio - 1.0) * if is_percent { 100.0 } else { a }, self.limit)
        };
        let inconclusive = !holds
            && row
                .ratio_confidence_interval
                .is_none_or(|(low, high)| reaches_limit(low) || reaches_limit(high));
        let change = match is_percent {
            true => format!("{change:+.1} %"),
            false => format!("{}{}", if change < 0.0 { "" } else { "+" }, row.format(change)),
        };
        let why = match (is_beyond, is_noise, row.ratio_confidence_interval) {
            (true, true, _) => format!("{change}, which is within the noise"),
            (_, _, None) => format!("{change}, without an interval"),
            _ if inconclusive => format!("{change}, but the interval reaches the limit"),
            _ => change,
        };
        Ok(FailIfResult { inconclusive, ..result(holds, why) })
    }
}
