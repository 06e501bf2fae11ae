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

use super::unread::{Evicted, compare_gaps};
use crate::failure::{Failure, Shown};
use crate::output::json;
use crate::output::names::Names;
use crate::scan::cursor::Cursor;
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

#[derive(Serialize)]
struct Difference {
    kind: Kind,
    from: u64,
    to: u64,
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

pub(super) fn run(session: &mut Session, pairs: &Pairs<'_>, json: bool) -> Result<(), Failure> {
    let (mut all, mut first) = (Vec::new(), None);
    for (path, pair) in pairs {
        let comparison = compare(session, path, *pair)?;
        if !comparison.differences.is_empty() {
            session.damage();
            first = first.or(pair[0].zip(pair[1]));
        }
        if !json {
            // A single log is reported in the same form at every directory level.
            if let Some((a, b)) = first.filter(|_| pairs.len() == 1)
                && let (bytes, Some((a, b))) = super::compare(session, a, b)?
            {
                super::as_text(session, bytes, &a, &b)?;
            }
            comparison.print(session)?;
        }
        all.push(comparison);
    }
    let is_equal = session.is_clean() && all.iter().all(|it| it.not_compared.is_empty());
    let bytes = all.iter().map(|it| it.identical_bytes).sum();
    if json {
        let mut document = match first {
            Some((a, b)) => super::document(&super::compare(session, a, b)?),
            None => super::document(&(bytes, None)),
        };
        document["equal"] = json!(is_equal);
        document["partitions"] = json!(all);
        return Ok(json::line(&mut session.out, &document)?);
    }
    if is_equal && all.len() == 1 {
        return Ok(writeln!(session.out, "identical, {bytes} bytes")?);
    }
    let messages: u64 = all.iter().map(|it| it.identical_messages).sum();
    let verdict = match all.iter().filter(|it| !it.differences.is_empty()).count() {
        0 if is_equal => "identical logs in".to_owned(),
        0 => "incomplete comparison of".to_owned(),
        count => format!("logs differ in {count} of"),
    };
    Ok(writeln!(session.out, "{verdict} {} partitions; {messages} messages match", all.len())?)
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
        done = done.max(offsets.end);
        match &heads {
            [Some(a), Some(b)] if a.header == b.header => {
                result.identical_messages += u64::from(a.header.message_count);
                result.identical_bytes += a.header.batch_length;
            }
            _ if in_other_bucket || offsets.is_empty() => {}
            _ => result.add(kind, offsets),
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
    fn add(&mut self, kind: Kind, Range { start: from, end: to }: Range<u64>) {
        let is_full = self.differences.len() == LISTED_MAX;
        match self.differences.last_mut() {
            Some(last) if last.kind == kind && last.to == from => last.to = to,
            _ if is_full => self.more_differences = true,
            _ => self.differences.push(Difference { kind, from, to }),
        }
    }

    fn print(&self, session: &mut Session) -> Result<(), Failure> {
        let names = self.names.map(|names| format!(" ({names})")).unwrap_or_default();
        let path = Shown(Path::new(&self.path));
        for Difference { kind, from, to } in &self.differences {
            let what = match kind {
                Kind::OnlyInA => "are only in A",
                Kind::OnlyInB => "are only in B",
                Kind::Different => "differ",
            };
            writeln!(session.out, "{path}{names}: offsets {from} to {} {what}", to - 1)?;
        }
        for evicted in &self.not_compared {
            writeln!(session.out, "{path}{names}: {evicted}")?;
        }
        if self.more_differences {
            writeln!(session.out, "{path}{names}: further differences are not listed")?;
        }
        Ok(())
    }
}
