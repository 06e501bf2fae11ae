//! Human-readable formatting of sizes, counts and durations.

use std::fmt;

pub(crate) use corelog_cli::units::{HumanBytes, HumanDuration};

/// A number and its noun, as `1 batch` or `2 batches`.
pub(crate) struct PluralizedCount(pub(crate) u64, pub(crate) &'static str);

impl fmt::Display for PluralizedCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PluralizedCount(1, noun) => write!(f, "1 {noun}"),
            PluralizedCount(count, noun) if noun.ends_with("ch") => write!(f, "{count} {noun}es"),
            PluralizedCount(count, noun) => write!(f, "{count} {noun}s"),
        }
    }
}
