//! The percentiles that the text report shows.

use std::str::FromStr;

use crate::latency::Latency;
use crate::units::format_time;

/// The maximum number of percentiles, which must fit on one line.
const PERCENTILE_COUNT_MAX: usize = 12;

/// Percentiles in ascending order, each at least 0 and below 100. The 100th is the maximum, which
/// is always shown.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Percentiles(Vec<f64>);

impl Default for Percentiles {
    fn default() -> Percentiles {
        Percentiles(vec![50.0, 99.0, 99.9])
    }
}

impl FromStr for Percentiles {
    type Err = String;

    fn from_str(text: &str) -> Result<Percentiles, String> {
        let one = |text: &str| {
            let percent = text.trim().parse::<f64>().ok().filter(|one| (0.0..100.0).contains(one));
            percent.ok_or_else(|| format!("`{text}` is not a number from 0 to below 100"))
        };
        let all = text.split(',').map(one).collect::<Result<Vec<_>, _>>()?;
        if !all.is_sorted_by(|a, b| a < b) {
            return Err("list each once, smallest first, for example 50,90,99,99.9".to_owned());
        }
        if all.len() > PERCENTILE_COUNT_MAX {
            return Err(format!("at most {PERCENTILE_COUNT_MAX} percentiles are allowed"));
        }
        Ok(Percentiles(all))
    }
}

impl Percentiles {
    /// Formats a line such as `p50 120 us, p99 480 us, max 1.20 ms`.
    pub(crate) fn format_line(&self, latency: &Latency) -> String {
        let one = |percent: &f64| {
            format!("p{percent} {}, ", format_time(latency.percentile_us(*percent)))
        };
        let all: String = self.0.iter().map(one).collect();
        format!("{all}max {}", format_time(latency.max_us()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_line_shows_the_requested_percentiles_and_the_maximum() {
        let mut latency = Latency::default();
        (1..=1000).for_each(|us| latency.record(Duration::from_micros(us)));
        let line = |text: &str| {
            text.parse().map(|percentiles: Percentiles| percentiles.format_line(&latency))
        };
        assert_eq!(Percentiles::default().format_line(&latency), line("50,99,99.9").unwrap());
        assert_eq!(line("0, 25,99.95").unwrap(), "p0 1 us, p25 250 us, p99.95 1 ms, max 1 ms");
    }

    #[test]
    fn invalid_percentile_lists_are_rejected() {
        for (text, word) in [
            ("", "`` is not a number"),
            ("50,", "`` is not a number"),
            ("p50", "`p50` is not a number"),
            ("100", "below 100"),
            ("-1", "from 0"),
            ("NaN", "not a number"),
            ("99,50", "smallest first"),
            ("50,50", "each once"),
            ("1,2,3,4,5,6,7,8,9,10,11,12,13", "at most 12"),
        ] {
            let error = text.parse::<Percentiles>().unwrap_err();
            assert!(error.contains(word), "{text}: {error}");
        }
    }
}
