//! Compares the messages of two directories of partitions, such as a data directory and its backup.
//!
//! Batches are matched by offset. Each is verified, so equal headers, which include the checksum,
//! mean equal messages.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::path::Path;

use serde::Serialize;
use serde_json::json;

use super::args::DiffArgs;
use super::unread::{Evicted, compare_gaps};
use crate::commands::topic_args::CATALOG_FILE;
use crate::failure::{Failure, Shown};
use crate::output::fold::Folded;
use crate::output::json;
use crate::output::names::Names;
use crate::output::units::Count;
use crate::scan::cursor::Cursor;
use crate::scan::records::data_dir;
use crate::scan::select::Selection;
use crate::scan::tiered::local_manifest;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::Partition;

/// Ranges that are listed per partition.
const LISTED_MAX: usize = 1_000;

/// The partitions of A and B by their relative path.
pub(super) type Pairs<'a> = BTreeMap<&'a Path, [Option<&'a Partition>; 2]>;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    OnlyInA,
    OnlyInB,
    Different,
}

/// Why the other side lacks some offsets although it has lost nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outside {
    BeforeStart,
    AfterEnd,
    /// The search for partitions reports a directory that the catalog requires.
    NoPartition,
}

#[derive(Serialize)]
struct Difference {
    kind: Kind,
    from: u64,
    to: u64,
    #[serde(skip)]
    outside: Option<Outside>,
}

#[derive(Default, Serialize)]
struct Comparison<'a> {
    path: String,
    #[serde(flatten)]
    names: Option<&'a Names>,
    identical_messages: u64,
    identical_bytes: u64,
    differences: Vec<Difference>,
    more_differences: bool,
    not_compared: Vec<Evicted>,
    /// Whether the logs differ at an offset that both should have.
    #[serde(skip)]
    has_conflict: bool,
}

/// Pairs the partitions, if both paths are directories at the same level above them.
pub(super) fn pair<'a>(sides: [(&Path, &'a [Partition]); 2]) -> Option<Pairs<'a>> {
    let mut pairs = Pairs::new();
    for (side, (root, partitions)) in sides.into_iter().enumerate() {
        for partition in partitions {
            let path = partition.dir.strip_prefix(root).ok()?;
            pairs.entry(path).or_default()[side] = Some(partition);
        }
    }
    let mut depths = pairs.keys().map(|path| path.components().count());
    let depth = depths.next();
    (depth != Some(0) && depths.all(|other| Some(other) == depth)).then_some(pairs)
}

pub(super) fn run(
    session: &mut Session,
    pairs: &Pairs<'_>,
    args: &DiffArgs,
) -> Result<(), Failure> {
    let (mut all, mut first) = (Vec::new(), None);
    for (path, pair) in pairs {
        let comparison = compare(session, path, *pair)?;
        if !comparison.differences.is_empty() {
            first = first.or(pair[0].zip(pair[1]));
        }
        if !args.json {
            // A single log is reported in the same form at every directory level.
            if let Some((a, b)) = first.filter(|_| pairs.len() == 1 && comparison.has_conflict)
                && super::start_together(a, b)
                && let (bytes, Some((a, b))) = super::compare(session, a, b)?
            {
                super::as_text(session, bytes, &a, &b)?;
            }
            comparison.print(session)?;
        }
        all.push(comparison);
    }
    let is_sound = session.is_clean() && !all.iter().any(|it| it.has_conflict);
    let differing = all.iter().filter(|it| !it.differences.is_empty()).count();
    if !is_sound || differing > 0 && !args.shared {
        session.damage();
    }
    let is_equal = is_sound && differing == 0 && all.iter().all(|it| it.not_compared.is_empty());
    let bytes = all.iter().map(|it| it.identical_bytes).sum();
    if args.json {
        let mut document = match first {
            Some((a, b)) => super::document(&super::compare(session, a, b)?),
            None => super::document(&(bytes, None)),
        };
        document["equal"] = json!(is_equal);
        if let [only] = &all[..]
            && only.path.is_empty()
            && !only.not_compared.is_empty()
        {
            document["not_compared"] = json!(only.not_compared);
        }
        document["shared_equal"] = json!(is_sound);
        document["partitions"] = json!(all);
        return Ok(json::line(&mut session.out, &document)?);
    }
    if is_equal && all.len() == 1 {
        return Ok(writeln!(session.out, "identical, {bytes} bytes")?);
    }
    let messages: u64 = all.iter().map(|it| it.identical_messages).sum();
    let partitions = Count(all.len() as u64, "partition");
    let matching = format!("{partitions}; {messages} messages match");
    let verdict = match differing {
        0 if is_equal => format!("identical logs in {matching}"),
        _ if is_sound && messages == 0 => format!("no messages to compare in {partitions}"),
        _ if is_sound => format!("all {messages} compared messages match in {partitions}"),
        0 => format!("incomplete comparison of {matching}"),
        count => format!("logs differ in {count} of {matching}"),
    };
    writeln!(session.out, "{verdict}")?;
    if is_sound && !session.is_clean() {
        session.say("the logs cover different offsets; with --shared, that is not a difference")?;
    }
    Ok(())
}

/// The offsets that a log must have at least, locally or in its bucket.
fn retained(partition: &Partition) -> Range<u64> {
    let has_catalog = || data_dir(&partition.dir).is_some_and(|it| it.join(CATALOG_FILE).exists());
    match local_manifest(&partition.dir).filter(|_| partition.whole) {
        Some(manifest) => manifest.log_start..manifest.local.mark.next_offset,
        // An engine's log has lost its manifest, so nothing shows where it should start and end.
        None if partition.whole && !partition.segments.is_empty() && has_catalog() => 0..u64::MAX,
        None => super::first_base(partition).map_or(0..0, |base| base..base),
    }
}

fn compare<'a>(
    session: &mut Session,
    path: &Path,
    pair: [Option<&'a Partition>; 2],
) -> Result<Comparison<'a>, Failure> {
    let names = pair.into_iter().find_map(|side| side?.names.as_deref());
    let mut result =
        Comparison { path: path.to_string_lossy().into(), names, ..Comparison::default() };
    let everything = Selection::everything();
    let mut cursors = pair.map(|side| Some(Cursor::new(side?, &everything, Order::Forwards, 2)));
    let mut next = |side: usize| cursors[side].as_mut().map_or(Ok(None), |it| it.next(session));
    let evicted = pair.map(|side| {
        let manifest = side.and_then(|it| local_manifest(&it.dir));
        manifest.map_or(0..0, |it| it.log_start..it.local.first_offset)
    });
    let retained = pair.map(|side| side.map_or(0..0, retained));
    let mut heads = [next(0)?, next(1)?];
    // Offsets below this are accounted for. The two sides may split them into batches differently.
    let mut done = 0;
    while heads.iter().any(Option::is_some) {
        let [a, b] = heads.each_ref().map(|head| {
            let offsets = head.as_ref().map_or(u64::MAX..u64::MAX, |it| it.offsets());
            offsets.start.max(done)..offsets.end
        });
        let (kind, offsets, in_other_bucket) = match a.start.cmp(&b.start) {
            Ordering::Less => {
                (Kind::OnlyInA, a.start..a.end.min(b.start), evicted[1].contains(&a.start))
            }
            Ordering::Greater => {
                (Kind::OnlyInB, b.start..b.end.min(a.start), evicted[0].contains(&b.start))
            }
            Ordering::Equal => (Kind::Different, a.start..a.end.min(b.end), false),
        };
        let other = usize::from(kind == Kind::OnlyInA);
        let outside = if pair[other].is_none() {
            Some(Outside::NoPartition)
        } else if kind != Kind::Different && offsets.end <= retained[other].start {
            Some(Outside::BeforeStart)
        } else {
            let has_ended = heads[other].is_none() && offsets.start >= retained[other].end;
            has_ended.then_some(Outside::AfterEnd)
        };
        done = done.max(offsets.end);
        match &heads {
            [Some(a), Some(b)] if a.header == b.header => {
                result.identical_messages += u64::from(a.header.message_count);
                result.identical_bytes += a.header.batch_length;
            }
            _ if in_other_bucket || offsets.is_empty() => {}
            _ => result.add(kind, offsets, outside),
        }
        for (side, head) in heads.iter_mut().enumerate() {
            if head.as_ref().is_some_and(|it| it.offsets().end <= done) {
                *head = next(side)?;
            }
        }
    }
    compare_gaps(session, pair);
    Ok(Comparison { not_compared: Evicted::of(pair), ..result })
}

impl Comparison<'_> {
    fn add(
        &mut self,
        kind: Kind,
        Range { start: from, end: to }: Range<u64>,
        outside: Option<Outside>,
    ) {
        self.has_conflict |= outside.is_none();
        let is_full = self.differences.len() == LISTED_MAX;
        match self.differences.last_mut() {
            Some(last) if (last.kind, last.to, last.outside) == (kind, from, outside) => {
                last.to = to
            }
            _ if is_full => self.more_differences = true,
            _ => self.differences.push(Difference { kind, from, to, outside }),
        }
    }

    fn print(&self, session: &mut Session) -> Result<(), Failure> {
        let names = self.names.map(|names| format!(" ({names})")).unwrap_or_default();
        let subject = format!("{}{names}", Shown(Path::new(&self.path)));
        let mut print = |details: String| match self.path.is_empty() {
            true => writeln!(session.out, "{details}"),
            false => writeln!(session.out, "{}", Folded(subject.clone(), details)),
        };
        for Difference { kind, from, to, outside } in &self.differences {
            let (what, other) = match kind {
                Kind::OnlyInA => ("are only in A", "B"),
                Kind::OnlyInB => ("are only in B", "A"),
                Kind::Different => ("differ", ""),
            };
            let why = match outside {
                Some(Outside::BeforeStart) => format!(" ({other} no longer retains them)"),
                Some(Outside::AfterEnd) => format!(" ({other} ends before them)"),
                Some(Outside::NoPartition) => format!(" ({other} has no such partition)"),
                None => String::new(),
            };
            print(format!("offsets {from} to {} {what}{why}", to - 1))?;
        }
        for evicted in &self.not_compared {
            print(evicted.to_string())?;
        }
        if self.more_differences {
            print("further differences are not listed".to_owned())?;
        }
        Ok(())
    }
}
