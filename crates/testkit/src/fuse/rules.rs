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
pub enum FileRole {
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
pub enum AffectedOccurrences {
    /// All of them.
    Always,
    /// Only the operation with this index, counted from 0.
    Nth(u64),
    /// The operation with this index and all later ones.
    From(u64),
}

/// The fault that a rule injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultResponse {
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
    pub kind: Option<FileRole>,
    /// The partition whose directory to match, in any topic, or `None` for any path.
    pub partition: Option<u32>,
    /// Which of the matching operations are affected.
    pub when: AffectedOccurrences,
    /// The fault to inject.
    pub fault: FaultResponse,
}

impl Rule {
    /// A rule that injects `fault` into every `op` on a file of `kind`.
    #[must_use]
    pub const fn new(op: Op, kind: FileRole, fault: FaultResponse) -> Rule {
        Rule { op, kind: Some(kind), partition: None, when: AffectedOccurrences::Always, fault }
    }

    /// A rule that injects `fault` into every `op` on any file.
    #[must_use]
    pub const fn for_any_file(op: Op, fault: FaultResponse) -> Rule {
        Rule { op, kind: None, partition: None, when: AffectedOccurrences::Always, fault }
    }

    /// Restricts the rule to this partition's directory.
    #[must_use]
    pub const fn in_partition(self, partition: u32) -> Rule {
        Rule { partition: Some(partition), ..self }
    }

    /// Restricts the rule to the operations that `when` selects.
    #[must_use]
    pub const fn when(self, when: AffectedOccurrences) -> Rule {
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
    pub(super) kind: FileRole,
    pub(super) partition: Option<u32>,
}

impl RuleTarget {
    pub(super) fn file(path: &Path) -> RuleTarget {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let quarantined = path.components().any(|part| part.as_os_str() == "quarantine");
        let kind = match name {
            _ if quarantined => FileRole::Other,
            "LOCK" => FileRole::Lock,
            _ if name.starts_with("manifest") => FileRole::Manifest,
            _ if name.starts_with("catalog") => FileRole::Catalog,
            _ if name.starts_with("clock") => FileRole::Clock,
            _ if name.ends_with(".journal") => FileRole::Journal,
            _ if name.contains(".log") => FileRole::Log,
            _ if name.contains(".index") => FileRole::Index,
            _ => FileRole::Other,
        };
        RuleTarget { kind, partition: partition_of(path) }
    }

    pub(super) fn dir(path: &Path) -> RuleTarget {
        RuleTarget { kind: FileRole::Dir, partition: partition_of(path) }
    }
}

fn partition_of(path: &Path) -> Option<u32> {
    let mut parts = path.components().map(|part| part.as_os_str());
    parts.find(|part| *part == "partitions")?;
    parts.next()?.to_str()?.parse().ok()
}

/// What the file system does with an operation, after any delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultAction {
    PassThrough,
    ShortTransfer,
    UnalignedShortTransfer,
    Errno(i32),
}

/// How long an operation is delayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delay {
    Immediate,
    /// For this duration, or until the rules are deactivated if that is sooner. The number is the
    /// `deactivation_count` when the delay began.
    UntilElapsedOrRulesDeactivated(Duration, u64),
    /// Until the rules are deactivated. The number is the `deactivation_count` when the delay
    /// began.
    UntilRulesDeactivated(u64),
}

/// The active rules.
#[derive(Default)]
pub(super) struct Rules {
    state: Mutex<RuleSetState>,
    changed: Condvar,
}

#[derive(Default)]
struct RuleSetState {
    /// Incremented each time the rules are deactivated, which releases delayed operations.
    deactivation_count: u64,
    rules: Vec<RuleWithCounters>,
    /// The number of operations that are stalled until the rules are deactivated.
    stalled_op_count: usize,
    deactivated_rules: Vec<RuleWithCounters>,
}

struct RuleWithCounters {
    rule: Rule,
    matching_ops: u64,
    faults_injected: u64,
}

impl Rules {
    fn state(&self) -> MutexGuard<'_, RuleSetState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn activate(&self, rules: &[Rule]) {
        let counted =
            |rule: &Rule| RuleWithCounters { rule: *rule, matching_ops: 0, faults_injected: 0 };
        self.state().rules.extend(rules.iter().map(counted));
    }

    pub(super) fn deactivate_all(&self) {
        let mut state = self.state();
        state.deactivation_count += 1;
        let ended = std::mem::take(&mut state.rules);
        state.deactivated_rules.extend(ended);
        self.changed.notify_all();
    }

    /// How often each rule has been applied. Deactivated rules come first.
    pub(super) fn hits_per_rule(&self) -> Vec<(Rule, u64)> {
        let state = self.state();
        state
            .deactivated_rules
            .iter()
            .chain(&state.rules)
            .map(|one| (one.rule, one.faults_injected))
            .collect()
    }

    pub(super) fn stalled_count(&self) -> usize {
        self.state().stalled_op_count
    }

    /// Returns the delay and action for an operation, from the first rule that matches it and whose
    /// `when` selects it.
    pub(super) fn evaluate(&self, op: Op, target: &RuleTarget) -> (Delay, FaultAction) {
        let mut state = self.state();
        let epoch = state.deactivation_count;
        for counted in &mut state.rules {
            if !counted.rule.matches(op, target) {
                continue;
            }
            let number = counted.matching_ops;
            counted.matching_ops += 1;
            let applies = match counted.rule.when {
                AffectedOccurrences::Always => true,
                AffectedOccurrences::Nth(nth) => number == nth,
                AffectedOccurrences::From(first) => number >= first,
            };
            if applies {
                counted.faults_injected += 1;
                return match counted.rule.fault {
                    FaultResponse::Errno(errno) => (Delay::Immediate, FaultAction::Errno(errno)),
                    FaultResponse::Short => (Delay::Immediate, FaultAction::ShortTransfer),
                    FaultResponse::Ragged => {
                        (Delay::Immediate, FaultAction::UnalignedShortTransfer)
                    }
                    FaultResponse::Slow(time) => (
                        Delay::UntilElapsedOrRulesDeactivated(time, epoch),
                        FaultAction::PassThrough,
                    ),
                    FaultResponse::Held { then } => {
                        state.stalled_op_count += 1;
                        (
                            Delay::UntilRulesDeactivated(epoch),
                            then.map_or(FaultAction::PassThrough, FaultAction::Errno),
                        )
                    }
                };
            }
        }
        (Delay::Immediate, FaultAction::PassThrough)
    }

    /// Blocks for the given delay, but returns as soon as the rules are deactivated.
    pub(super) fn wait(&self, wait: Delay) {
        let mut state = self.state();
        let (epoch, until) = match wait {
            Delay::Immediate => return,
            Delay::UntilElapsedOrRulesDeactivated(time, epoch) => {
                (epoch, Some(Instant::now() + time))
            }
            Delay::UntilRulesDeactivated(epoch) => (epoch, None),
        };
        while state.deactivation_count == epoch {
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
            state.stalled_op_count -= 1;
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rule { op, kind, partition, when, fault: answer } = self;
        write!(f, "{op:?}")?;
        if let Some(kind) = kind {
            write!(f, " {kind:?}")?;
        }
        if let Some(partition) = partition {
            write!(f, " of partition {partition}")?;
        }
        match answer {
            FaultResponse::Errno(errno) => {
                write!(f, ": {}", std::io::Error::from_raw_os_error(*errno))?
            }
            answer => write!(f, ": {answer:?}")?,
        }
        match when {
            AffectedOccurrences::Always => Ok(()),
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
        assert_eq!(of(&format!("{partition}/00000000000000000000.log")), (FileRole::Log, Some(7)));
        assert_eq!(
            of(&format!("{partition}/00000000000000000000.index")),
            (FileRole::Index, Some(7))
        );
        assert_eq!(of(&format!("{partition}/manifest")), (FileRole::Manifest, Some(7)));
        assert_eq!(of(&format!("{partition}/quarantine/0.log.5")), (FileRole::Other, Some(7)));
        assert_eq!(of("journal/2.journal"), (FileRole::Journal, None));
        assert_eq!(of("LOCK"), (FileRole::Lock, None));
        assert_eq!(of("clock.tmp"), (FileRole::Clock, None));
        assert_eq!(of("catalog.redb"), (FileRole::Catalog, None));
        assert_eq!(of(".probe-17"), (FileRole::Other, None));
    }

    #[test]
    fn rules_inject_faults_into_the_selected_matching_operations_until_deactivated() {
        let rules = Rules::default();
        let log = RuleTarget { kind: FileRole::Log, partition: Some(3) };
        let answer = FaultResponse::Errno(libc::EIO);
        rules.activate(&[
            Rule::new(Op::Write, FileRole::Log, answer)
                .in_partition(3)
                .when(AffectedOccurrences::Nth(1)),
            Rule::for_any_file(Op::Write, FaultResponse::Short).when(AffectedOccurrences::From(1)),
        ]);
        let next_action = || rules.evaluate(Op::Write, &log).1;
        let expected = [
            FaultAction::PassThrough,
            FaultAction::Errno(libc::EIO),
            FaultAction::ShortTransfer,
            FaultAction::ShortTransfer,
        ];
        assert_eq!([next_action(), next_action(), next_action(), next_action()], expected);
        assert_eq!(rules.evaluate(Op::Read, &log).1, FaultAction::PassThrough);
        let counts =
            |rules: &Rules| rules.hits_per_rule().iter().map(|(_, hits)| *hits).collect::<Vec<_>>();
        assert_eq!(counts(&rules), [1, 2]);
        rules.deactivate_all();
        assert_eq!((next_action(), counts(&rules)), (FaultAction::PassThrough, vec![1, 2]));
    }

    #[test]
    fn a_stalled_operation_resumes_when_the_rules_are_deactivated() {
        let rules = Rules::default();
        let target = RuleTarget { kind: FileRole::Dir, partition: None };
        rules.activate(&[Rule::for_any_file(
            Op::SyncDir,
            FaultResponse::Held { then: Some(libc::EIO) },
        )]);
        let (wait, action) = rules.evaluate(Op::SyncDir, &target);
        assert_eq!((action, rules.stalled_count()), (FaultAction::Errno(libc::EIO), 1));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| rules.wait(wait));
            assert!(!waiting.is_finished());
            rules.deactivate_all();
        });
        assert_eq!(rules.stalled_count(), 0);
    }
}
