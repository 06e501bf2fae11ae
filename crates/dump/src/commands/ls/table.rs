//! The text output of `ls`.
//!
//! By default, a heading names the directory and topic of the rows below it, so that the rows fit
//! 120 columns. With `--wide`, there are no headings, and every row includes its topic and path.

use std::io;
use std::path::{Path, PathBuf};

use corelog_format::segment_file_name;
use unicode_width::UnicodeWidthStr;

use super::SegmentSummary;
use crate::failure::EscapedPath;
use crate::output::json::DynWriter;
use crate::output::line_wrap::WrappedLine;
use crate::output::style::{Colour, Style};
use crate::output::time::UtcTimestamp;
use crate::output::units::HumanBytes;
use crate::scan::journal::backlog::RecordSummary;
use crate::source::discover::Partition;

const COLUMN_TITLES: [&str; 10] = [
    "BASE",
    "LAST",
    "FIRST TIME",
    "LAST TIME",
    "MSG BYTES",
    "BATCHES",
    "MESSAGES",
    "INDEX",
    "PREALLOC",
    "STATE",
];
/// The largest preallocated size that the narrow table prints exactly. Larger sizes are rounded to
/// fit.
const PREALLOC_COLUMN_ROUNDING_THRESHOLD_BYTES: u64 = 99_999_999;
const TOPIC_TITLE: &str = "STREAM/TOPIC";
/// The maximum width of the topic column. A longer name shifts only its own row.
const TOPIC_WIDTH_MAX: usize = 40;

pub(super) struct SegmentTable {
    is_wide: bool,
    style: Style,
    /// The width of the topic column. `None` if no partition has names, which omits the column.
    topic_width: Option<usize>,
    last_heading_path: Option<PathBuf>,
}

impl SegmentTable {
    pub(super) fn new(partitions: &[Partition], is_wide: bool, style: Style) -> SegmentTable {
        let names = partitions.iter().filter_map(|partition| partition.names.as_ref());
        let longest = names.map(|names| names.to_string().width()).max();
        let topic_width = longest.map(|it| it.clamp(TOPIC_TITLE.len(), TOPIC_WIDTH_MAX));
        SegmentTable { is_wide, style, topic_width, last_heading_path: None }
    }

    pub(super) fn print_column_titles(&self, out: DynWriter<'_>) -> io::Result<()> {
        let row = self.format_row(
            COLUMN_TITLES.map(String::from),
            [false; 2],
            TOPIC_TITLE,
            Path::new("FILE"),
        );
        writeln!(out, "{}", self.style.paint(Colour::Title, row))
    }

    pub(super) fn print_segment(
        &mut self,
        out: DynWriter<'_>,
        partition: &Partition,
        listed: &SegmentSummary,
    ) -> io::Result<()> {
        let file = &listed.path;
        // A file gets its own heading unless its name can be derived from the base offset in its
        // row.
        let is_implied = partition.has_all_segments
            && listed.base_offset.is_some_and(|base| file.ends_with(segment_file_name(base)));
        self.print_heading_if_changed(
            out,
            partition,
            if is_implied { &partition.dir } else { file },
        )?;
        let tail = match (&listed.broken, listed.zero_tail) {
            (Some(broken), _) => format!("broken@{}", broken.position),
            (_, 0) => "-".to_owned(),
            (_, bytes) if self.is_wide || bytes <= PREALLOC_COLUMN_ROUNDING_THRESHOLD_BYTES => {
                bytes.to_string()
            }
            (_, bytes) => HumanBytes(bytes).to_string().replace(' ', ""),
        };
        let cells = [
            or_dash(listed.base_offset),
            or_dash(listed.last_offset),
            or_dash(listed.first_timestamp.map(|time| self.format_time(time))),
            or_dash(listed.last_timestamp.map(|time| self.format_time(time))),
            listed.message_bytes.to_string(),
            listed.batches.to_string(),
            listed.messages.to_string(),
            listed.index.to_string(),
            tail,
            format!("{}{}", listed.state, if listed.held { "*" } else { "" }),
        ];
        let faults = [listed.index.is_faulty(), listed.broken.is_some()];
        writeln!(
            out,
            "{}",
            self.format_row(cells, faults, &or_dash(partition.names.as_ref()), file)
        )
    }

    /// Prints the row for the batches of a partition that are only in `journal`.
    pub(super) fn print_backlog(
        &mut self,
        out: DynWriter<'_>,
        partition: &Partition,
        journal: &Path,
        extent: RecordSummary,
    ) -> io::Result<()> {
        self.print_heading_if_changed(out, partition, &partition.dir)?;
        let cells = [
            extent.first_offset.to_string(),
            extent.last_offset.to_string(),
            self.format_time(extent.first_timestamp),
            self.format_time(extent.last_timestamp),
            extent.bytes.to_string(),
            extent.batches.to_string(),
            extent.messages.to_string(),
            "-".to_owned(),
            "-".to_owned(),
            "journal".to_owned(),
        ];
        let topic = or_dash(partition.names.as_ref());
        writeln!(out, "{}", self.format_row(cells, [false; 2], &topic, journal))
    }

    fn print_heading_if_changed(
        &mut self,
        out: DynWriter<'_>,
        partition: &Partition,
        path: &Path,
    ) -> io::Result<()> {
        if self.is_wide || self.last_heading_path.as_deref() == Some(path) {
            return Ok(());
        }
        self.last_heading_path = Some(path.to_owned());
        let text = match &partition.names {
            Some(names) => {
                WrappedLine(EscapedPath(path).to_string(), names.to_string()).to_string()
            }
            None => format!("{}:", EscapedPath(path)),
        };
        writeln!(out, "{}", self.style.paint(Colour::FieldName, text))
    }

    fn format_time(&self, timestamp: u64) -> String {
        let text = UtcTimestamp(timestamp).to_string();
        match text.split_once('.') {
            Some((seconds, _)) if !self.is_wide => format!("{seconds}Z"),
            _ => text,
        }
    }

    /// Lays out one row. `faults` selects whether the index and preallocation columns are
    /// highlighted.
    fn format_row(
        &self,
        cells: [String; 10],
        faults: [bool; 2],
        topic: &str,
        file: &Path,
    ) -> String {
        let [base, last, from, to, bytes, batches, messages, index, tail, state] = cells;
        let [index, tail] = [(index, faults[0]), (tail, faults[1])].map(|(text, is_fault)| {
            if is_fault { self.style } else { Style::default() }.paint(Colour::Error, text)
        });
        if !self.is_wide {
            return format!(
                "{base:>12} {last:>12} {from:<20} {to:<20} {bytes:>10} {batches:>7} {messages:>8} \
                 {index:<7} {tail:>8} {state}"
            );
        }
        let topic = self.topic_width.map_or_else(String::new, |width| {
            format!("{topic}{} ", " ".repeat(width.saturating_sub(topic.width())))
        });
        format!(
            "{base:>20} {last:>20} {from:<27} {to:<27} {bytes:>12} {batches:>9} {messages:>12} \
             {index:<7} {tail:>14} {state:<7} {topic}{}",
            EscapedPath(file)
        )
    }
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}
