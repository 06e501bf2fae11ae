//! `follow`: prints what is appended to the selected partitions, reading each in turn.

pub(crate) mod args;
mod tail;

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use self::tail::Tail;
use crate::commands::job::announced;
use crate::commands::show::Rows;
use crate::commands::topic_args::TopicArgs;
use crate::failure::{Failure, Shown};
use crate::scan::coverage::Coverage;
use crate::scan::journal::backlog::Backlog;
use crate::scan::ranges;
use crate::scan::select::Selection;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::{Accept, Partition};

/// The shortest intervals between polls of idle partitions, and between searches for new ones.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// With many partitions, an interval is this multiple of the time that the work took.
const BACKOFF: u32 = 4;

/// Where to begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum From {
    /// With the first message that is there.
    Start,
    /// Behind the last one.
    End,
    /// With this offset.
    Offset(u64),
}

impl From {
    /// `start`, `end` or an offset.
    pub(crate) fn parse(text: &str) -> Result<From, String> {
        match text {
            "start" => Ok(From::Start),
            "end" => Ok(From::End),
            text => ranges::offset(text)
                .map(From::Offset)
                .map_err(|_| format!("expected start, end or an offset, found \"{text}\"")),
        }
    }
}

/// Prints until a signal, a closed output, or the limit of `rows`.
pub(crate) fn run(
    session: &mut Session,
    dir: &Path,
    topics: &TopicArgs,
    from: From,
    mut rows: Rows,
) -> Result<(), Failure> {
    let stop = stop_on_signal();
    if let From::Offset(offset) = from {
        rows.selection.offsets.start = rows.selection.offsets.start.max(offset);
        rows.selection.is_range_explicit = true;
    }
    let search = || topics.discover(&[dir.to_owned()], Accept::InPlace);
    let partitions = announced(session, search())?;
    if session.has_failed() {
        return Ok(());
    }
    // A topic's directories may be created on first use.
    if partitions.is_empty() && !topics.selects_topics() {
        return Err(Failure::not_ours(dir, "no partition to follow"));
    }
    report_omissions(session, dir, &partitions, &rows.selection)?;
    rows.shape.partition = partitions.len() > 1;
    // Each partition needs an open file. If the limit stays too low, opening one reports that.
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let mut tails = BTreeMap::new();
    add(session, &mut tails, partitions, from, &rows)?;
    if tails.is_empty() {
        session
            .say(format_args!("{}: no selected partition has segments yet; waiting", Shown(dir)))?;
    }
    let is_done = |rows: &Rows| rows.limit == 0 || stop.load(Ordering::Relaxed);
    let mut next_search = Instant::now() + SEARCH_INTERVAL;
    while !is_done(&rows) {
        let (began, mut has_advanced) = (Instant::now(), false);
        // The directory of a replaced partition may now belong to a topic that is not selected.
        for tail in tails.values_mut().filter(|it| !(it.is_replaced && topics.selects_topics())) {
            let was_replaced = tail.is_replaced;
            has_advanced |= tail.poll(session, &mut rows, &is_done)?;
            if tail.is_replaced && !was_replaced {
                next_search = began;
            }
        }
        session.out.flush()?;
        if !has_advanced {
            wait((began.elapsed() * BACKOFF).clamp(POLL_INTERVAL, SEARCH_INTERVAL))?;
        }
        let began = Instant::now();
        if began >= next_search {
            add(session, &mut tails, search().partitions, From::Start, &rows)?;
            rows.shape.partition |= tails.len() > 1;
            next_search = Instant::now() + SEARCH_INTERVAL.max(began.elapsed() * BACKOFF);
        }
    }
    Ok(())
}

/// Opens the partitions that are not followed yet, and updates the names of the others.
fn add(
    session: &Session,
    tails: &mut BTreeMap<PathBuf, Tail>,
    partitions: Vec<Partition>,
    from: From,
    rows: &Rows,
) -> Result<(), Failure> {
    for partition in partitions {
        let dir = partition.dir.clone();
        match tails.get_mut(&dir) {
            Some(tail) => tail.identify(partition),
            None => tails
                .extend(Tail::open(session, partition, from, &rows.selection)?.map(|it| (dir, it))),
        }
    }
    Ok(())
}

/// Reports the messages in journals, and those of partitions that have no segment to follow.
fn report_omissions(
    session: &mut Session,
    dir: &Path,
    partitions: &[Partition],
    selection: &Selection,
) -> Result<(), Failure> {
    let mut is_live = false;
    for partition in partitions {
        let backlog = Backlog::of(session, partition)?;
        backlog.tell_left_out(session, partition, "follow")?;
        if partition.segments.is_empty() {
            Coverage::new(partition, &backlog, selection, Order::Forwards).finish(session)?;
        }
        is_live |= backlog.is_live;
    }
    if is_live {
        session.say(format_args!(
            "{}: the engine uses a journal, so small batches appear only when they reach the \
             segment, which may take minutes",
            Shown(dir)
        ))?;
    }
    Ok(())
}

/// Returns a flag that the first SIGINT or SIGTERM sets. A second one terminates the process.
fn stop_on_signal() -> Arc<AtomicBool> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // Actions run in registration order, so the first sees the flag as the previous signal left it.
        flag::register_conditional_default(signal, Arc::clone(&stop))
            .and_then(|_| flag::register(signal, Arc::clone(&stop)))
            .expect("SIGINT and SIGTERM can be handled");
    }
    stop
}

/// Waits until it is time to look again. Ends at once, as a write would, where nobody reads the
/// output any more: a partition to which nothing comes is not followed for ever.
fn wait(interval: Duration) -> Result<(), Failure> {
    let out = std::io::stdout();
    // Nothing is asked for: only what is told unasked ends the wait, an error or a hang-up.
    let mut watched = [PollFd::new(&out, PollFlags::empty())];
    match poll(&mut watched, Some(&Timespec::try_from(interval).unwrap_or_default())) {
        Ok(0) | Err(Errno::INTR) => Ok(()),
        Ok(_) => Err(Failure::Stream(ErrorKind::BrokenPipe.into())),
        Err(errno) => Err(Failure::Stream(errno.into())),
    }
}
