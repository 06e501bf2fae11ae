//! Prints the statistics as text, with bars of Unicode block characters.

use std::io;

use super::Stats;
use crate::output::json::DynWriter;
use crate::output::style::{Colour, Style};
use crate::output::time::UtcTimestamp;
use crate::output::units::{HumanBytes, HumanDuration};

const BAR_WIDTH_CHARS: u64 = 50;
const HORIZONTAL_BLOCKS: [char; 8] = ['▏', '▎', '▍', '▌', '▋', '▊', '▉', '█'];
const VERTICAL_BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Writes the summary, the histograms and the throughput chart.
pub(super) fn write(stats: &Stats, out: DynWriter<'_>, style: Style) -> io::Result<()> {
    write_summary(stats, out, style)?;
    for (_, title, unit, histogram) in stats.histograms() {
        if histogram.count == 0 {
            continue;
        }
        writeln!(out, "\n{}  {}", style.paint(Colour::Title, title), unit.summarize(histogram))?;
        let rows = histogram.counts_by_power_of_two_range();
        let max = rows.iter().map(|row| row.2).max().unwrap_or(1);
        for (from, _, count) in rows {
            let bar = style.paint(Colour::Size, bar(count, max));
            writeln!(out, "  {:>12} {bar} {count}", unit.format_value(from))?;
        }
    }
    write_throughput(stats, out, style)
}

fn write_summary(stats: &Stats, out: DynWriter<'_>, style: Style) -> io::Result<()> {
    let title = format!("{} batches, {} messages", stats.batches, stats.messages);
    write!(
        out,
        "{}, {} ({} bytes)",
        style.paint(Colour::Title, title),
        HumanBytes(stats.total_batch_bytes),
        stats.total_batch_bytes
    )?;
    if let Some((first, last)) = stats.min_and_max_offset {
        write!(out, ", offsets {first} to {last}")?;
    }
    writeln!(out)?;
    if let Some((first, last)) = stats.min_and_max_timestamp_us {
        writeln!(
            out,
            "  {} to {} ({})",
            UtcTimestamp(first),
            UtcTimestamp(last),
            HumanDuration(last - first)
        )?;
    }
    if stats.payload_bytes > 0 {
        let share = |bytes: u64| bytes as f64 * 100.0 / stats.total_batch_bytes.max(1) as f64;
        writeln!(
            out,
            "  payloads {:.1} %, user headers {:.1} %; payload entropy {:.2} bits per byte",
            share(stats.payload_bytes),
            share(stats.user_header_bytes),
            stats.payload_entropy_bits_per_byte(),
        )?;
    }
    if stats.timestamp_regressions > 0 {
        writeln!(
            out,
            "  {} batches have an earlier timestamp than the previous batch",
            stats.timestamp_regressions
        )?;
    }
    if stats.negative_producer_to_server_delay_count > 0 {
        writeln!(
            out,
            "  {} messages have a server timestamp before their origin timestamp",
            stats.negative_producer_to_server_delay_count
        )?;
    }
    Ok(())
}

fn write_throughput(stats: &Stats, out: DynWriter<'_>, style: Style) -> io::Result<()> {
    let rates = stats.throughput.bytes_per_second();
    let Some(max) = rates.iter().max().filter(|max| **max > 0) else { return Ok(()) };
    let title = style.paint(Colour::Title, "bytes per second");
    let width = HumanDuration(stats.throughput.interval_us());
    writeln!(out, "\n{title}  up to {}, each column {width}", HumanBytes(*max))?;
    let column = |rate: &u64| match u128::from(*rate) * 8 / u128::from(*max) {
        0 if *rate == 0 => ' ',
        height => VERTICAL_BLOCKS[(height as usize).clamp(1, 8) - 1],
    };
    let columns: String = rates.iter().map(column).collect();
    writeln!(out, "  {}", style.paint(Colour::Size, columns))
}

/// Draws a bar of up to 50 cells, in steps of an eighth of a cell. Any non-zero count is visible.
fn bar(count: u64, max: u64) -> String {
    let eighths = u128::from(count) * u128::from(BAR_WIDTH_CHARS * 8) / u128::from(max.max(1));
    let eighths = (eighths as usize).max(usize::from(count > 0));
    let mut bar = HORIZONTAL_BLOCKS[7].to_string().repeat(eighths / 8);
    if !eighths.is_multiple_of(8) {
        bar.push(HORIZONTAL_BLOCKS[eighths % 8 - 1]);
    }
    bar
}

#[cfg(test)]
mod tests {
    #[test]
    fn bar_length_is_proportional_to_the_count() {
        assert_eq!(super::bar(0, 10), "");
        assert_eq!(super::bar(10, 10), "█".repeat(50));
        assert_eq!(super::bar(1, 1_000_000), "▏");
        assert_eq!(super::bar(101, 1000), "█████");
        assert_eq!(super::bar(u64::MAX, u64::MAX).chars().count(), 50);
    }
}
