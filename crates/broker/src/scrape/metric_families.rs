//! Counters and gauges, rendered by `metrics-exporter-prometheus` in text format 0.0.4.

use metrics::{Key, Label, Level, Metadata, Recorder};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

static METADATA: Metadata<'static> = Metadata::new(module_path!(), Level::INFO, None);

/// A metric's name and help text. It is a counter if its name ends in `_total`, and otherwise a gauge.
pub(super) type MetricDescriptor = (&'static str, &'static str);

/// A set of metric families.
pub(super) struct MetricFamilies {
    pub(super) recorder: PrometheusRecorder,
}

impl Default for MetricFamilies {
    fn default() -> MetricFamilies {
        MetricFamilies { recorder: PrometheusBuilder::new().build_recorder() }
    }
}

impl MetricFamilies {
    /// Sets one series.
    pub(super) fn set(
        &self,
        metric: MetricDescriptor,
        labels: &[(&'static str, &str)],
        value: u64,
    ) {
        let (name, help) = metric;
        let labels = labels.iter().map(|&(key, value)| Label::new(key, escape_label_value(value)));
        let key = Key::from_parts(name, labels.collect::<Vec<_>>());
        if name.ends_with("_total") {
            self.recorder.describe_counter(name.into(), None, help.into());
            self.recorder.register_counter(&key, &METADATA).absolute(value);
        } else {
            self.recorder.describe_gauge(name.into(), None, help.into());
            self.recorder.register_gauge(&key, &METADATA).set(value as f64);
        }
    }

    /// Renders the families in no particular order, without blank lines between them.
    pub(super) fn render(&self) -> String {
        self.recorder.handle().render().replace("\n\n", "\n")
    }
}

/// Prepares a label value for the exporter. The exporter escapes quotes and newlines, but assumes
/// that backslashes are already escaped. The format has no escape for other control characters, so
/// they become text like `\u{1b}`.
fn escape_label_value(value: &str) -> String {
    let mut escaped = String::with_capacity(value.len());
    for char in value.chars() {
        match char {
            '\\' => escaped.push_str(r"\\"),
            '\n' => escaped.push(char),
            _ if char.is_control() => {
                escaped.extend(['\\'].into_iter().chain(char.escape_unicode()))
            }
            _ => escaped.push(char),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_family_is_written_once_with_all_its_series() {
        let families = MetricFamilies::default();
        let metric = ("b_total", "Of \"b\".\nMore \\");
        families.set(metric, &[("shard", "0"), ("why", "a\"b\\c\nd")], u64::MAX);
        families.set(metric, &[("shard", "1")], 2);
        families.set(("a", "Of a."), &[], 5);
        let head = "# HELP b_total Of \"b\".\\nMore \\\\\n# TYPE b_total counter\n";
        let first = "b_total{shard=\"0\",why=\"a\\\"b\\\\c\\nd\"} 18446744073709551615\n";
        let second = "b_total{shard=\"1\"} 2\n";
        let gauge = "# HELP a Of a.\n# TYPE a gauge\na 5\n";
        let either = [[head, first, second, gauge].concat(), [head, second, first, gauge].concat()];
        let text = families.render();
        assert!(either.contains(&text), "{text}");
    }
}
