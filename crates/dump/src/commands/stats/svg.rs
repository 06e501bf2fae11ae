//! Draws the statistics as one SVG file: a panel for each histogram, and one for the throughput
//! over time.

use std::io::{self, BufWriter, Write};

use super::Stats;
use crate::output::time::UtcTimestamp;
use crate::output::units::{HumanBytes, HumanDuration};

const WIDTH_PX: u64 = 900;
const PANEL_HEIGHT: u64 = 210;
const MARGIN_PX: u64 = 20;
const PLOT_LEFT: u64 = 100;
const PLOT_WIDTH: u64 = WIDTH_PX - PLOT_LEFT - 60;
const PLOT_HEIGHT: u64 = 120;

/// One bar chart.
struct Panel {
    title: String,
    bar_values_and_tooltips: Vec<(u64, String)>,
    /// The x value at each edge of a bar: one more than there are bars.
    x_tick_labels: Vec<String>,
    x_title: String,
    y_title: &'static str,
    format_y_label: fn(u64) -> String,
}

/// Writes the SVG document to `file`.
pub(super) fn write(stats: &Stats, file: impl Write) -> io::Result<()> {
    let mut out = BufWriter::new(file);
    let panels: Vec<_> = stats.histograms().into_iter().filter(|h| h.3.count > 0).collect();
    let height = 60 + (panels.len() as u64 + 1) * PANEL_HEIGHT;
    writeln!(
        out,
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH_PX}\" height=\"{height}\" \
         viewBox=\"0 0 {WIDTH_PX} {height}\" font-family=\"sans-serif\" font-size=\"11\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#ffffff\"/>"
    )?;
    let title = format!(
        "{} batches, {} messages, {}",
        stats.batches,
        stats.messages,
        HumanBytes(stats.total_batch_bytes)
    );
    write_text(&mut out, MARGIN_PX, 24, 15, &title)?;
    if let Some((first, last)) = stats.min_and_max_timestamp_us {
        write_text(
            &mut out,
            MARGIN_PX,
            42,
            11,
            &format!("{} to {}", UtcTimestamp(first), UtcTimestamp(last)),
        )?;
    }
    let mut top = 60;
    for (key, name, unit, histogram) in panels {
        let format_value = |value| unit.format_value(value);
        let title = format!("{name}: {}", unit.summarize(histogram));
        let rows = histogram.counts_by_power_of_two_range();
        let bars = rows.iter().map(|&(from, to, count)| {
            (count, format!("{} to {}: {count}", format_value(from), format_value(to)))
        });
        let edges = rows.iter().map(|row| row.0).chain(rows.last().map(|row| row.1));
        let counts_messages = matches!(key, "payload_bytes" | "delay_us");
        let panel = Panel {
            title,
            bar_values_and_tooltips: bars.collect(),
            x_tick_labels: edges.map(format_value).collect(),
            x_title: format!("{name} (logarithmic)"),
            y_title: if counts_messages { "messages" } else { "batches" },
            format_y_label: |count| count.to_string(),
        };
        panel.draw(&mut out, top)?;
        top += PANEL_HEIGHT;
    }
    throughput_panel(stats).draw(&mut out, top)?;
    writeln!(out, "</svg>")?;
    out.flush()
}

fn throughput_panel(stats: &Stats) -> Panel {
    const MICROS_PER_SECOND: u64 = 1_000_000;
    let start = stats.throughput.start_timestamp().unwrap_or(0);
    let width = stats.throughput.interval_us();
    let rates = stats.throughput.bytes_per_second();
    let max = rates.iter().max().copied().unwrap_or(0);
    let count = rates.len() as u64;
    let time = |number: u64| UtcTimestamp(start.saturating_add(number.saturating_mul(width)));
    let edge = |number| {
        let text = time(number).to_string();
        let (date, clock) = text.split_once('T').unwrap_or_default();
        match width {
            0..MICROS_PER_SECOND => clock[..12].to_owned(),
            _ if width.saturating_mul(count) < 86_400 * MICROS_PER_SECOND => clock[..8].to_owned(),
            _ => format!("{date} {}", &clock[..5]),
        }
    };
    let bar = |(rate, number)| (rate, format!("{}: {}/s", time(number), HumanBytes(rate)));
    Panel {
        title: format!(
            "bytes per second, up to {}, each bar {}",
            HumanBytes(max),
            HumanDuration(width)
        ),
        bar_values_and_tooltips: rates.into_iter().zip(0..).map(bar).collect(),
        x_tick_labels: (0..=count).filter(|_| count > 0).map(edge).collect(),
        x_title: "server time (UTC)".to_owned(),
        y_title: "throughput",
        format_y_label: |rate| format!("{}/s", HumanBytes(rate)),
    }
}

impl Panel {
    fn draw(&self, out: &mut impl Write, top: u64) -> io::Result<()> {
        write_text(out, MARGIN_PX, top + 14, 12, &self.title)?;
        let base = top + 32 + PLOT_HEIGHT;
        let right = PLOT_LEFT + PLOT_WIDTH;
        let max = self.bar_values_and_tooltips.iter().map(|bar| bar.0).max().unwrap_or(0).max(1);
        let step = tick_step(max);
        let ticks = max.div_ceil(step);
        let full = u128::from(ticks) * u128::from(step);
        for tick in 0..=ticks {
            let y = base - tick * PLOT_HEIGHT / ticks;
            write_line(out, (PLOT_LEFT - 4, y), (right, y), "#dddddd")?;
            write_axis_label(
                out,
                PLOT_LEFT - 8,
                y + 4,
                "end",
                &(self.format_y_label)(tick.saturating_mul(step)),
            )?;
        }
        let count = (self.bar_values_and_tooltips.len() as u64).max(1);
        let edge = |number: u64| PLOT_LEFT + number * PLOT_WIDTH / count;
        for ((value, hint), number) in self.bar_values_and_tooltips.iter().zip(0..) {
            let height = (u128::from(*value) * u128::from(PLOT_HEIGHT) / full) as u64;
            let height = height.max(u64::from(*value > 0));
            let x = edge(number) + 1;
            let y = base - height;
            let width = (edge(number + 1) - edge(number)).saturating_sub(2).max(1);
            writeln!(
                out,
                "<rect x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{height}\" fill=\"#3465a4\">\
                 <title>{hint}</title></rect>"
            )?;
        }
        // Only every nth edge is labelled, so that labels do not overlap.
        let label_width =
            12 + 7 * self.x_tick_labels.iter().map(String::len).max().unwrap_or(0) as u64;
        let nth = (label_width * count).div_ceil(PLOT_WIDTH) as usize;
        for (value, x) in self.x_tick_labels.iter().zip((0..).map(edge)).step_by(nth) {
            write_line(out, (x, base), (x, base + 4), "#555555")?;
            write_axis_label(out, x, base + 16, "middle", value)?;
        }
        write_line(out, (PLOT_LEFT, base), (right, base), "#555555")?;
        write_line(out, (PLOT_LEFT, base), (PLOT_LEFT, base - PLOT_HEIGHT), "#555555")?;
        write_axis_label(out, PLOT_LEFT + PLOT_WIDTH / 2, base + 34, "middle", &self.x_title)?;
        let x = MARGIN_PX + 6;
        let y = base - PLOT_HEIGHT / 2;
        writeln!(out, "<g transform=\"rotate(-90 {x} {y})\">")?;
        write_axis_label(out, x, y, "middle", self.y_title)?;
        writeln!(out, "</g>")
    }
}

/// Returns the smallest of 1, 2, 5, 10, 20 and so on that reaches `max` in at most five steps.
fn tick_step(max: u64) -> u64 {
    let mut steps = (0..19).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
    steps.find(|step| max.div_ceil(*step) <= 5).unwrap_or(max)
}

fn write_line(
    out: &mut impl Write,
    from: (u64, u64),
    to: (u64, u64),
    colour: &str,
) -> io::Result<()> {
    let (x1, y1) = from;
    let (x2, y2) = to;
    writeln!(out, "<line x1=\"{x1}\" y1=\"{y1}\" x2=\"{x2}\" y2=\"{y2}\" stroke=\"{colour}\"/>")
}

/// As with [`write_text`], the label is not escaped.
fn write_axis_label(
    out: &mut impl Write,
    x: u64,
    y: u64,
    anchor: &str,
    text: &str,
) -> io::Result<()> {
    writeln!(out, "<text x=\"{x}\" y=\"{y}\" text-anchor=\"{anchor}\">{text}</text>")
}

/// Writes a line of text. The text is not escaped, so it must not contain XML special characters.
fn write_text(out: &mut impl Write, x: u64, y: u64, size: u64, text: &str) -> io::Result<()> {
    writeln!(out, "<text x=\"{x}\" y=\"{y}\" font-size=\"{size}\">{text}</text>")
}
