//! `follow`: prints the batches that are appended to the selected partitions, from their segments
//! and journals.

pub(crate) mod args;
mod journals;
mod partition;
mod segment;

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use self::args::FollowArgs;
use self::journals::{FollowedJournals, FollowedPartitionsByIncarnation};
use self::partition::FollowedPartition;
use crate::commands::show::RowPrinter;
use crate::commands::show::last_messages::visit_selection;
use crate::commands::topic_args::report_discovery_problems;
use crate::failure::{EscapedPath, Failure};
use crate::scan::offset_parsing;
use crate::scan::select::Selection;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::{AcceptedInputs, Partition};

/// The shortest interval between polls of idle partitions.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const PARTITION_DISCOVERY_INTERVAL_MIN: Duration = Duration::from_millis(400);
/// The wait after a poll or a partition search is this multiple of the time that it took, within
/// the interval limits. This bounds the load when there are many partitions.
const WAIT_TO_WORK_TIME_RATIO: u32 = 4;
/// The longest interval between polls. A message may need two polls, and should appear within a second.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(150);

/// The position at which `follow` starts in each partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartFrom {
    /// At the first stored message.
    Start,
    /// After the last stored message.
    End,
    /// At this offset.
    Offset(u64),
}

impl StartFrom {
    /// Parses `start`, `end` or an offset.
    pub(crate) fn parse(text: &str) -> Result<StartFrom, String> {
        match text {
            "start" => Ok(StartFrom::Start),
            "end" => Ok(StartFrom::End),
            text => offset_parsing::parse_offset(text)
                .map(StartFrom::Offset)
                .map_err(|_| format!("expected start, end or an offset, found \"{text}\"")),
        }
    }
}

/// Prints new batches until a signal arrives, the output is closed, the limit is reached, or no
/// partition can get another selected message.
pub(crate) fn run(session: &mut Session, args: &FollowArgs) -> Result<(), Failure> {
    let FollowArgs { path: ref dir, ref topics, from, .. } = *args;
    let selection = Selection { last_messages_count: args.tail, ..args.select.resolve(session)? };
    let mut rows = RowPrinter::new(selection, &args.rows, args.json, args.limit);
    let stop = register_stop_signals();
    let search =
        || topics.discover_partitions(std::slice::from_ref(dir), AcceptedInputs::PlainFileSegments);
    let partitions = report_discovery_problems(session, search())?;
    if session.has_failed() {
        return Ok(());
    }
    if partitions.iter().any(Partition::has_export) {
        session.print_diagnostic(
            "warning: follow reads only the consecutive batches of an export; use show",
        )?;
    }
    // A new data directory or topic may have no partition directories yet.
    if partitions.is_empty() && !topics.has_stream_or_topic_filter() && !topics.selects_all() {
        return Err(Failure::unusable_path(dir, "no partition to follow"));
    }
    rows.format.show_partition = partitions.len() > 1;
    // Do not search for new partitions if the input is a copied file or an export: each search
    // would only read the file again to identify it.
    let is_copy = |it: &Partition| {
        !it.has_all_segments && it.segments.iter().all(|it| it.offset_in_name.is_none())
    };
    let is_searching = !partitions.first().is_some_and(is_copy);
    // Each partition needs an open file. If the limit cannot be raised, the failing open reports
    // the error.
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let mut tails = BTreeMap::new();
    let mut journals = FollowedJournals::default();
    partitions.iter().for_each(|partition| journals.watch_journal_dir_of(&partition.dir));
    // Find the ends of the journals first, so that nothing is skipped that is written while the
    // partitions are opened.
    let ends = if from == StartFrom::End { journals.end_positions(session)? } else { Vec::new() };
    add_partitions(session, &mut tails, &mut journals, partitions.clone(), Some(from), &rows)?;
    journals.skip_to(session, &ends, by_incarnation(tails.values_mut()))?;
    if rows.selection.last_messages_count.is_some() {
        print_last_messages(session, partitions, &tails, &mut rows)?;
    }
    if tails.is_empty() {
        session.print_diagnostic(format_args!(
            "{}: no selected partition has segments yet; waiting",
            EscapedPath(dir)
        ))?;
    }
    let is_done = |rows: &RowPrinter| rows.rows_remaining == 0 || stop.load(Ordering::Relaxed);
    // Skip a directory whose partition was purged or recreated until its topic is looked up again,
    // because it may now belong to a topic that is not selected.
    let is_selected = |tail: &&mut FollowedPartition| {
        !(tail.needs_topic_lookup && topics.has_stream_or_topic_filter())
    };
    let mut next_search = Instant::now() + PARTITION_DISCOVERY_INTERVAL_MIN;
    let mut search_times = [Duration::ZERO; 3];
    while !is_done(&rows) {
        let began = Instant::now();
        let mut has_advanced = false;
        for tail in tails.values_mut().filter(is_selected) {
            let was_replaced = tail.needs_topic_lookup;
            has_advanced |= tail.poll_and_check_for_more(session, &mut rows, &is_done)?;
            if tail.needs_topic_lookup && !was_replaced {
                next_search = began;
            }
        }
        if is_done(&rows) {
            break;
        }
        let selected = by_incarnation(tails.values_mut().filter(is_selected));
        has_advanced |= journals.print_records_and_check_for_more(session, selected, &mut rows)?;
        session.out.flush()?;
        if !tails.is_empty() && tails.values().all(|tail| tail.has_passed(&rows.selection)) {
            break;
        }
        if !has_advanced && !is_done(&rows) {
            sleep_unless_stdout_closes(
                (began.elapsed() * WAIT_TO_WORK_TIME_RATIO)
                    .clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX),
            )?;
        }
        let began = Instant::now();
        if is_searching && began >= next_search {
            let found = search().partitions;
            // Use the shortest of the last three search times, so that one search that waited for a
            // busy disk does not delay the next.
            search_times = [search_times[1], search_times[2], began.elapsed()];
            let usual = search_times.into_iter().fold(Duration::MAX, Duration::min);
            next_search = Instant::now()
                + PARTITION_DISCOVERY_INTERVAL_MIN.max(usual * WAIT_TO_WORK_TIME_RATIO);
            add_partitions(session, &mut tails, &mut journals, found, None, &rows)?;
            rows.format.show_partition |= tails.len() > 1;
        }
    }
    Ok(())
}

/// Opens the partitions that are not followed yet, and updates the names of the others. `from` is
/// `None` for partitions that have appeared since the command began.
fn add_partitions(
    session: &mut Session,
    tails: &mut BTreeMap<PathBuf, FollowedPartition>,
    journals: &mut FollowedJournals,
    partitions: Vec<Partition>,
    from: Option<StartFrom>,
    rows: &RowPrinter,
) -> Result<(), Failure> {
    for partition in partitions {
        let dir = partition.dir.clone();
        match tails.get_mut(&dir) {
            Some(tail) => tail.update_topic_names(partition),
            None => {
                journals.watch_journal_dir_of(&dir);
                let start = from.unwrap_or(StartFrom::Start);
                if let Some(mut tail) =
                    FollowedPartition::open(session, partition, start, &rows.selection)?
                {
                    if from.is_none() {
                        tail.expect_offsets_from_zero();
                    }
                    tails.insert(dir, tail);
                }
            }
        }
    }
    Ok(())
}

fn by_incarnation<'a>(
    tails: impl Iterator<Item = &'a mut FollowedPartition>,
) -> FollowedPartitionsByIncarnation<'a> {
    tails.filter_map(|tail| Some((tail.incarnation()?, tail))).collect()
}

/// Prints the messages for `--tail`: the last ones before the offsets at which following begins.
fn print_last_messages(
    session: &mut Session,
    mut partitions: Vec<Partition>,
    tails: &BTreeMap<PathBuf, FollowedPartition>,
    rows: &mut RowPrinter,
) -> Result<(), Failure> {
    for partition in partitions.iter_mut().filter(|it| it.has_all_segments) {
        if let Some(now) = tails.get(&partition.dir).and_then(FollowedPartition::relist_segments) {
            *partition = now;
        }
    }
    let ends = tails.iter().map(|(dir, tail)| (dir.clone(), tail.next_offset())).collect();
    let selection = Selection { partition_end_offsets: Arc::new(ends), ..rows.selection.clone() };
    visit_selection(
        session,
        &partitions,
        &selection,
        Order::Forwards,
        &mut |session, at, batch| rows.print(session, at, &batch),
    )?;
    // Free the cached journal records, which were needed only to print the last messages.
    session.journal_cache.clear();
    Ok(())
}

/// Returns a flag that the first SIGINT or SIGTERM sets. A second one terminates the process.
fn register_stop_signals() -> Arc<AtomicBool> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // Handlers run in registration order. The first one terminates the process only if an
        // earlier signal has already set the flag.
        flag::register_conditional_default(signal, Arc::clone(&stop))
            .and_then(|_| flag::register(signal, Arc::clone(&stop)))
            .expect("SIGINT and SIGTERM can be handled");
    }
    stop
}

/// Waits for `interval`. Fails immediately with a broken pipe if the reader closes standard output,
/// so that `follow` also exits while its partitions are idle.
fn sleep_unless_stdout_closes(interval: Duration) -> Result<(), Failure> {
    let out = std::io::stdout();
    // No events are requested, so only an error or a hang-up ends the wait early.
    let mut watched = [PollFd::new(&out, PollFlags::empty())];
    match poll(&mut watched, Some(&Timespec::try_from(interval).unwrap_or_default())) {
        Ok(0) | Err(Errno::INTR) => Ok(()),
        Ok(_) => Err(Failure::Stdout(ErrorKind::BrokenPipe.into())),
        Err(errno) => Err(Failure::Stdout(errno.into())),
    }
}
