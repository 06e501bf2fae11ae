//! Fault injection rules: which operation on which kind of file is affected, when, and how. Rules
//! are plain data, so that a test can be a table of them.

use std::fmt;
use std::path::Path;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// An operation as the file system sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    /// A name is looked up. The kernel caches the result for a while.
    Lookup,
    /// An existing file or directory is opened.
    Open,
    /// A file is created.
    Create,
    /// Bytes are read.
    Read,
    /// Bytes are written, through any handle.
    Write,
    /// `fsync` of a file.
    Fsync,
    /// `fdatasync` of a file.
    Fdatasync,
    /// `fsync` of a directory.
    SyncDir,
    /// `fallocate`.
    Allocate,
    /// The length is set.
    Truncate,
    /// A file or directory is renamed.
    Rename,
    /// A file or directory is removed.
    Unlink,
    /// A directory is made.
    MakeDir,
    /// A directory is listed.
    List,
    /// Free space is queried.
    StatFs,
    /// `lseek` to data or to a hole.
    Seek,
}

/// The role of a file in the engine, derived from its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A segment.
    Log,
    /// The index of a segment.
    Index,
    /// A partition's manifest.
    Manifest,
    /// A shard's journal.
    Journal,
    /// The catalog.
    Catalog,
    /// The clock record.
    Clock,
    /// The lock file.
    Lock,
    /// A directory.
    Dir,
    /// Any other file, such as the O_DIRECT probe, a quarantined copy or a foreign file.
    Other,
}

/// Which of the matching operations a rule applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// All of them.
    Always,
    /// Only the operation with this index, counted from 0.
    Nth(u64),
    /// The operation with this index and all later ones.
    From(u64),
}

/// The fault that a rule injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// The operation fails with this error number and has no effect.
    Errno(i32),
    /// A read or write of more than a block transfers only its first half, in whole blocks. Other
    /// operations are unaffected. With io_uring this works only for reads, because the kernel turns
    /// a short write into EIO.
    Short,
    /// Like `Short`, but the transfer ends in the middle of a block.
    Ragged,
    /// The operation is delayed by this long.
    Slow(Duration),
    /// The operation stalls until the rules are deactivated, and then runs or fails.
    Held {
        /// The error number to fail with, or `None` to run the operation.
        then: Option<i32>,
    },
}

/// A fault injection rule: the operations that it matches, and the fault to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// The operation.
    pub op: Op,
    /// The kind of file to match, or `None` for all kinds.
    pub kind: Option<Kind>,
    /// The partition whose directory to match, in any topic, or `None` for any path.
    pub partition: Option<u32>,
    /// Which of the matching operations are affected.
    pub when: When,
    /// The fault to inject.
    pub answer: Answer,
}

impl Rule {
    /// A rule that injects `fault` into every `op` on a file of `kind`.
    #[must_use]
    pub const fn new(op: Op, kind: Kind, answer: Answer) -> Rule {
        Rule { op, kind: Some(kind), partition: None, when: When::Always, answer }
    }

    /// A rule that injects `fault` into every `op` on any file.
    #[must_use]
    pub const fn any(op: Op, answer: Answer) -> Rule {
        Rule { op, kind: None, partition: None, when: When::Always, answer }
    }

    /// Restricts the rule to this partition's directory.
    #[must_use]
    pub const fn of(self, partition: u32) -> Rule {
        Rule { partition: Some(partition), ..self }
    }

    /// Restricts the rule to the operations that `when` selects.
    #[must_use]
    pub const fn when(self, when: When) -> Rule {
        Rule { when, ..self }
    }

    fn matches(&self, op: Op, target: &RuleTarget) -> bool {
        self.op == op
            && self.kind.is_none_or(|kind| kind == target.kind)
            && self.partition.is_none_or(|partition| Some(partition) == target.partition)
    }
}

/// The file or directory that an operation acts on, as rules classify it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RuleTarget {
    pub(super) kind: Kind,
    pub(super) partition: Option<u32>,
}

impl RuleTarget {
    pub(super) fn file(path: &Path) -> RuleTarget {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let quarantined = path.components().any(|part| part.as_os_str() == "quarantine");
        let kind = match name {
            _ if quarantined => Kind::Other,
            "LOCK" => Kind::Lock,
            _ if name.starts_with("manifest") => Kind::Manifest,
            _ if name.starts_with("catalog") => Kind::Catalog,
            _ if name.starts_with("clock") => Kind::Clock,
            _ if name.ends_with(".journal") => Kind::Journal,
            _ if name.contains(".log") => Kind::Log,
            _ if name.contains(".index") => Kind::Index,
            _ => Kind::Other,
        };
        RuleTarget { kind, partition: partition_of(path) }
    }

    pub(super) fn dir(path: &Path) -> RuleTarget {
        RuleTarget { kind: Kind::Dir, partition: partition_of(path) }
    }
}

fn partition_of(path: &Path) -> Option<u32> {
    let mut parts = path.components().map(|part| part.as_os_str());
    parts.find(|part| *part == "partitions")?;
    parts.next()?.to_str()?.parse().ok()
}

/// What the file system does with an operation, after any delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Forward,
    Short,
    ShortUnaligned,
    Errno(i32),
}

/// How long an operation is delayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delay {
    Immediate,
    /// For this duration, or until the rules are deactivated if that is sooner. The number is the
    /// `deactivation_count` when the delay began.
    For(Duration, u64),
    /// Until the rules are deactivated. The number is the `deactivation_count` when the delay
    /// began.
    UntilEpochEnds(u64),
}

/// The active rules.
#[derive(Default)]
pub(super) struct Rules {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Incremented each time the rules are deactivated, which releases delayed operations.
    epoch: u64,
    rules: Vec<CountedRule>,
    /// The number of operations that are stalled until the rules are deactivated.
    stalled: usize,
    past_rules: Vec<CountedRule>,
}

struct CountedRule {
    rule: Rule,
    matched: u64,
    hits: u64,
}

impl Rules {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn activate(&self, rules: &[Rule]) {
        let counted = |rule: &Rule| CountedRule { rule: *rule, matched: 0, hits: 0 };
        self.state().rules.extend(rules.iter().map(counted));
    }

    pub(super) fn deactivate_all(&self) {
        let mut state = self.state();
        state.epoch += 1;
        let ended = std::mem::take(&mut state.rules);
        state.past_rules.extend(ended);
        self.changed.notify_all();
    }

    /// How often each rule has been applied. Deactivated rules come first.
    pub(super) fn hits(&self) -> Vec<(Rule, u64)> {
        let state = self.state();
        state.past_rules.iter().chain(&state.rules).map(|one| (one.rule, one.hits)).collect()
    }

    pub(super) fn stalled_count(&self) -> usize {
        self.state().stalled
    }

    /// Returns the delay and action for an operation, from the first rule that matches it and whose
    /// `when` selects it.
    pub(super) fn evaluate(&self, op: Op, target: &RuleTarget) -> (Delay, Action) {
        let mut state = self.state();
        let epoch = state.epoch;
        for counted in &mut state.rules {
            if !counted.rule.matches(op, target) {
                continue;
            }
            let number = counted.matched;
            counted.matched += 1;
            let applies = match counted.rule.when {
                When::Always => true,
                When::Nth(nth) => number == nth,
                When::From(first) => number >= first,
            };
            if applies {
                counted.hits += 1;
                return match counted.rule.answer {
                    Answer::Errno(errno) => (Delay::Immediate, Action::Errno(errno)),
                    Answer::Short => (Delay::Immediate, Action::Short),
                    Answer::Ragged => (Delay::Immediate, Action::ShortUnaligned),
                    Answer::Slow(time) => (Delay::For(time, epoch), Action::Forward),
                    Answer::Held { then } => {
                        state.stalled += 1;
                        (Delay::UntilEpochEnds(epoch), then.map_or(Action::Forward, Action::Errno))
                    }
                };
            }
        }
        (Delay::Immediate, Action::Forward)
    }

    /// Blocks for the given delay, but returns as soon as the rules are deactivated.
    pub(super) fn wait(&self, wait: Delay) {
        let mut state = self.state();
        let (epoch, until) = match wait {
            Delay::Immediate => return,
            Delay::For(time, epoch) => (epoch, Some(Instant::now() + time)),
            Delay::UntilEpochEnds(epoch) => (epoch, None),
        };
        while state.epoch == epoch {
            let left = match until {
                Some(until) => until.saturating_duration_since(Instant::now()),
                None => Duration::from_secs(3600),
            };
            if left.is_zero() {
                break;
            }
            let waited = self.changed.wait_timeout(state, left);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        if until.is_none() {
            state.stalled -= 1;
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rule { op, kind, partition, when, answer } = self;
        write!(f, "{op:?}")?;
        if let Some(kind) = kind {
            write!(f, " {kind:?}")?;
        }
        if let Some(partition) = partition {
            write!(f, " of partition {partition}")?;
        }
        match answer {
            Answer::Errno(errno) => write!(f, ": {}", std::io::Error::from_raw_os_error(*errno))?,
            answer => write!(f, ": {answer:?}")?,
        }
        match when {
            When::Always => Ok(()),
            when => write!(f, " ({when:?})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_classified_by_name_and_directory() {
        let of = |path: &str| {
            let target = RuleTarget::file(Path::new(path));
            (target.kind, target.partition)
        };
        let partition = "streams/0/topics/1/partitions/7";
        assert_eq!(of(&format!("{partition}/00000000000000000000.log")), (Kind::Log, Some(7)));
        assert_eq!(of(&format!("{partition}/00000000000000000000.index")), (Kind::Index, Some(7)));
        assert_eq!(of(&format!("{partition}/manifest")), (Kind::Manifest, Some(7)));
        assert_eq!(of(&format!("{partition}/quarantine/0.log.5")), (Kind::Other, Some(7)));
        assert_eq!(of("journal/2.journal"), (Kind::Journal, None));
        assert_eq!(of("LOCK"), (Kind::Lock, None));
        assert_eq!(of("clock.tmp"), (Kind::Clock, None));
        assert_eq!(of("catalog.redb"), (Kind::Catalog, None));
        assert_eq!(of(".probe-17"), (Kind::Other, None));
    }

    #[test]
    fn rules_count_matching_operations_and_are_deactivated_together() {
        let rules = Rules::default();
        let log = RuleTarget { kind: Kind::Log, partition: Some(3) };
        let answer = Answer::Errno(libc::EIO);
        rules.activate(&[
            Rule::new(Op::Write, Kind::Log, answer).of(3).when(When::Nth(1)),
            Rule::any(Op::Write, Answer::Short).when(When::From(1)),
        ]);
        let next_action = || rules.evaluate(Op::Write, &log).1;
        let expected = [Action::Forward, Action::Errno(libc::EIO), Action::Short, Action::Short];
        assert_eq!([next_action(), next_action(), next_action(), next_action()], expected);
        assert_eq!(rules.evaluate(Op::Read, &log).1, Action::Forward);
        let counts = |rules: &Rules| rules.hits().iter().map(|(_, hits)| *hits).collect::<Vec<_>>();
        assert_eq!(counts(&rules), [1, 2]);
        rules.deactivate_all();
        assert_eq!((next_action(), counts(&rules)), (Action::Forward, vec![1, 2]));
    }

    #[test]
    fn a_stalled_operation_resumes_when_the_rules_are_deactivated() {
        let rules = Rules::default();
        let target = RuleTarget { kind: Kind::Dir, partition: None };
        rules.activate(&[Rule::any(Op::SyncDir, Answer::Held { then: Some(libc::EIO) })]);
        let (wait, action) = rules.evaluate(Op::SyncDir, &target);
        assert_eq!((action, rules.stalled_count()), (Action::Errno(libc::EIO), 1));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| rules.wait(wait));
            assert!(!waiting.is_finished());
            rules.deactivate_all();
        });
        assert_eq!(rules.stalled_count(), 0);
    }
}
