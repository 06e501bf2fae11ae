//! A strict reader of the Prometheus text format.

use std::collections::{BTreeMap, HashSet};

/// The value of each series. A series is a metric name with its labels.
#[derive(Debug, Clone)]
pub struct Metrics(pub BTreeMap<String, f64>);

impl Metrics {
    /// Parses the Prometheus text format.
    ///
    /// # Panics
    /// Unless names, labels and escapes are valid, each family is contiguous and follows one HELP
    /// and one TYPE line, and no series occurs twice.
    pub fn parse(text: &str) -> Metrics {
        Metrics(parse_samples(text))
    }

    /// The sum of the series that `selector` matches, if there are any. The selector is a name, or
    /// has the form `name{a="b",c="d"}` and then matches the series that have at least these
    /// labels.
    pub fn try_sum(&self, selector: &str) -> Option<f64> {
        let (name, labels) =
            selector.trim_end_matches('}').split_once('{').unwrap_or((selector, ""));
        let matches = |series: &str| {
            series.split('{').next() == Some(name)
                && labels.split(',').all(|label| series.contains(label))
        };
        let found = self.0.iter().filter(|(series, _)| matches(series));
        found.map(|(_, value)| *value).reduce(|sum, value| sum + value)
    }

    /// Like [`Metrics::try_sum`], and panics if no series matches.
    #[track_caller]
    pub fn sum(&self, selector: &str) -> f64 {
        let Some(sum) = self.try_sum(selector) else { panic!("no series matches {selector}") };
        sum
    }
}

fn parse_samples(text: &str) -> BTreeMap<String, f64> {
    assert!(text.ends_with('\n'), "the last line has an end");
    let mut samples = BTreeMap::new();
    let mut seen = HashSet::new();
    let mut family = String::new();
    let mut kind = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, help) = help.split_once(' ').unwrap();
            assert!(is_valid_name(name) && !help.is_empty(), "{line}");
            assert!(seen.insert(name.to_owned()), "{name} comes twice");
            let next = lines.next().unwrap();
            let of = next.strip_prefix("# TYPE ").unwrap().split_once(' ').unwrap();
            assert_eq!(of.0, name);
            (family, kind) = (name.to_owned(), of.1.to_owned());
            assert!(["counter", "gauge", "histogram"].contains(&kind.as_str()), "{next}");
            assert_eq!(kind == "counter", name.ends_with("_total"), "{name}");
            continue;
        }
        let (series, value) = line.rsplit_once(' ').unwrap();
        let name = series.split('{').next().unwrap();
        let of_family = match kind.as_str() {
            "histogram" => ["_bucket", "_sum", "_count"]
                .iter()
                .any(|end| name.strip_suffix(end).is_some_and(|name| name == family)),
            _ => name == family,
        };
        assert!(of_family, "{line} in {family}");
        if let Some(labels) = series.strip_prefix(name).filter(|labels| !labels.is_empty()) {
            check_labels(labels);
        }
        let value: f64 = value.parse().unwrap_or_else(|_| panic!("{line}"));
        assert!(value.is_finite() && value >= 0.0, "{line}");
        assert!(samples.insert(series.to_owned(), value).is_none(), "{series} comes twice");
    }
    samples
}

fn is_valid_name(name: &str) -> bool {
    let first = |char: char| char.is_ascii_alphabetic() || char == '_';
    name.starts_with(first) && name.chars().all(|char| first(char) || char.is_ascii_digit())
}

/// Asserts that `labels` has the form `{a="b",c="d"}`, with unique names and valid escapes.
fn check_labels(labels: &str) {
    let mut rest = labels.strip_prefix('{').unwrap().strip_suffix('}').unwrap();
    let mut names = HashSet::new();
    loop {
        let (name, after_quote) = rest.split_once("=\"").unwrap();
        assert!(is_valid_name(name) && names.insert(name), "{labels}");
        let mut chars = after_quote.char_indices();
        let end = loop {
            match chars.next().unwrap() {
                (_, '\\') => assert!("\\\"n".contains(chars.next().unwrap().1), "{labels}"),
                (at, '"') => break at,
                _ => {}
            }
        };
        match after_quote[end + 1..].strip_prefix(',') {
            Some(more) => rest = more,
            None => return assert_eq!(&after_quote[end + 1..], "", "{labels}"),
        }
    }
}
