//! Generates random fault periods from a seed: which operations fail, hang or slow down, and for
//! how long.

use std::fmt;
use std::time::Duration;

use corelog_io::sim::Rng;

use super::AffectedOccurrences::{Always, From, Nth};
use super::fixture::PARTITIONS_PER_TOPIC;
use super::{FaultResponse, FileRole, Op, Rule};

/// A set of fault rules that are active together for some time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FaultPeriod {
    pub(super) rules: Vec<Rule>,
    pub(super) duration: Duration,
    /// Whether poisoned partitions are reopened during the period, and not only after it.
    pub(super) allows_partition_reopen: bool,
}

/// The errors that can be injected, by operation and file kind. `FileRole::Other` means all kinds.
const INJECTABLE_ERRORS: &[(Op, FileRole, &[i32])] = {
    use libc::{EACCES, EAGAIN, EDQUOT, EINTR, EIO, EMFILE, ENFILE, ENOSPC, EROFS};
    &[
        (Op::Write, FileRole::Log, &[EIO, EIO, ENOSPC, EDQUOT, EROFS, EINTR, EAGAIN]),
        (Op::Write, FileRole::Index, &[EIO, ENOSPC]),
        (Op::Write, FileRole::Manifest, &[EIO, ENOSPC, EROFS]),
        (Op::Write, FileRole::Other, &[EIO, ENOSPC, EROFS]),
        (Op::Read, FileRole::Log, &[EIO, EIO, EINTR, EAGAIN]),
        (Op::Read, FileRole::Index, &[EIO]),
        (Op::Fdatasync, FileRole::Log, &[EIO, ENOSPC, EDQUOT]),
        (Op::Fsync, FileRole::Log, &[EIO]),
        (Op::Fdatasync, FileRole::Manifest, &[EIO]),
        (Op::Fdatasync, FileRole::Other, &[EIO, ENOSPC]),
        (Op::SyncDir, FileRole::Dir, &[EIO]),
        (Op::Open, FileRole::Log, &[EMFILE, ENFILE, EACCES, EIO]),
        (Op::Open, FileRole::Index, &[EMFILE, EIO]),
        (Op::Open, FileRole::Dir, &[EMFILE, EIO]),
        (Op::Create, FileRole::Log, &[EMFILE, ENOSPC, EROFS, EIO, EDQUOT]),
        (Op::Create, FileRole::Index, &[EIO, ENOSPC, EMFILE]),
        (Op::Create, FileRole::Other, &[EIO, ENOSPC, EMFILE, EROFS]),
        (Op::Allocate, FileRole::Log, &[ENOSPC, ENOSPC, EDQUOT, EIO]),
        (Op::Truncate, FileRole::Log, &[EIO]),
        (Op::Rename, FileRole::Other, &[EIO, EROFS]),
        (Op::Unlink, FileRole::Other, &[EIO, EROFS]),
    ]
};

/// The operations that may hang until the fault period ends. Syncs and allocations of a log are
/// excluded, because FUSE holds the inode's lock during them, which would block a whole shard. See
/// docs/testing.md.
const INJECTABLE_HANGS: &[(Op, FileRole)] = &[
    (Op::Write, FileRole::Log),
    (Op::Read, FileRole::Log),
    (Op::Create, FileRole::Log),
    (Op::SyncDir, FileRole::Dir),
    (Op::Write, FileRole::Manifest),
];

/// The errors that can be injected into a journal that is in use.
const JOURNAL_ERRORS: &[(Op, i32)] = {
    use libc::{EIO, ENOSPC, EROFS};
    &[(Op::Write, EIO), (Op::Write, ENOSPC), (Op::Write, EROFS), (Op::Fdatasync, EIO)]
};
/// The errors that can be injected while a startup removes the old journals and creates new ones.
const JOURNAL_STARTUP_ERRORS: &[(Op, i32)] = {
    use libc::{EIO, ENOSPC};
    &[(Op::Unlink, EIO), (Op::Create, ENOSPC), (Op::Allocate, ENOSPC), (Op::Write, EIO)]
};
/// How long segment writes hang in order to block the draining of a journal. It exceeds the time
/// for which a full journal waits for a drain to free space.
const JOURNAL_DRAIN_STALL_DURATION: Duration = Duration::from_millis(4_500);

/// Generates faults for a running engine with journals. Half of the periods affect the journals
/// too.
pub(super) fn random_workload_faults_with_journal(random: &mut Rng) -> FaultPeriod {
    let mut period = random_workload_faults(random);
    let (op, errno) = random.pick(JOURNAL_ERRORS);
    let (op, answer) = match random.below(24) {
        0..=7 => (op, FaultResponse::Errno(errno)),
        8 => (op, FaultResponse::Slow(Duration::from_millis(random.pick(&[10, 100])))),
        9 | 10 => (Op::Write, FaultResponse::Held { then: random.pick(&[None, Some(libc::EIO)]) }),
        11 => {
            let hangs = Rule::new(Op::Write, FileRole::Log, FaultResponse::Held { then: None })
                .in_partition(0);
            return FaultPeriod {
                rules: vec![hangs],
                duration: JOURNAL_DRAIN_STALL_DURATION,
                allows_partition_reopen: true,
            };
        }
        _ => return period,
    };
    let when = random.pick(&[Always, Always, Nth(3), From(5)]);
    period.rules[0] = Rule::new(op, FileRole::Journal, answer).when(when);
    period
}

/// Returns faults that fail every write to a log, and so every drain. A close then leaves batches
/// in the journals.
pub(super) fn faults_that_fail_drains(random: &mut Rng) -> FaultPeriod {
    let answer = FaultResponse::Errno(random.pick(&[libc::ENOSPC, libc::EIO]));
    let rules = vec![Rule::new(Op::Write, FileRole::Log, answer)];
    FaultPeriod { rules, duration: Duration::from_millis(300), allows_partition_reopen: false }
}

/// Generates faults for a startup that may have journals to replay and replace.
pub(super) fn random_startup_faults_with_journal(random: &mut Rng) -> FaultPeriod {
    let mut period = if random.once_in(3) {
        faults_that_fail_drains(random)
    } else {
        random_startup_faults(random)
    };
    if random.once_in(3) {
        let (op, errno) = random.pick(JOURNAL_STARTUP_ERRORS);
        period.rules[0] = Rule::new(op, FileRole::Journal, FaultResponse::Errno(errno));
    }
    period
}

/// Generates faults for a running engine.
pub(super) fn random_workload_faults(random: &mut Rng) -> FaultPeriod {
    let count = random.pick(&[1, 1, 1, 2, 2, 3, 4]);
    let rules: Vec<Rule> = (0..count).map(|_| random_rule(random)).collect();
    let duration = Duration::from_millis(random.pick(&[1, 10, 50, 200, 500, 1_500]));
    // Do not reopen partitions while faults make files unreadable: recovery would treat the
    // unreadable data as damaged and continue the log after it, leaving an offset gap.
    let allows_reopen = random.once_in(2) && !rules.iter().any(hides_data);
    FaultPeriod { rules, duration, allows_partition_reopen: allows_reopen }
}

/// Generates faults for a startup. It omits hangs. It also omits faults in reading, opening and
/// listing files, because recovery would report the unreadable data as damage.
pub(super) fn random_startup_faults(random: &mut Rng) -> FaultPeriod {
    loop {
        let mut period = random_workload_faults(random);
        let waits = |rule: &Rule| matches!(rule.fault, FaultResponse::Held { .. });
        period.rules.retain(|rule| !waits(rule) && !hides_data(rule));
        if !period.rules.is_empty() {
            return period;
        }
    }
}

fn hides_data(rule: &Rule) -> bool {
    matches!(rule.op, Op::Read | Op::Open | Op::List | Op::Lookup)
}

fn random_rule(random: &mut Rng) -> Rule {
    let (op, kind, answer) = match random.below(10) {
        0..=5 => {
            let (op, kind, errors) = random.pick(INJECTABLE_ERRORS);
            (op, kind, FaultResponse::Errno(random.pick(errors)))
        }
        6 => (Op::Read, FileRole::Log, random.pick(&[FaultResponse::Short, FaultResponse::Ragged])),
        7 | 8 => {
            let (op, kind, _) = random.pick(INJECTABLE_ERRORS);
            (op, kind, FaultResponse::Slow(Duration::from_millis(random.pick(&[1, 10, 100, 400]))))
        }
        _ => {
            let (op, kind) = random.pick(INJECTABLE_HANGS);
            let then = random.pick(&[None, None, Some(libc::EIO)]);
            (op, kind, FaultResponse::Held { then })
        }
    };
    let rule = match kind {
        FileRole::Other => Rule::for_any_file(op, answer),
        kind => Rule::new(op, kind, answer),
    };
    let rule = rule.when(match random.below(4) {
        0 | 1 => Always,
        2 => Nth(random.below(20)),
        _ => From(random.below(20)),
    });
    match !random.once_in(4) {
        true => rule.in_partition(random.below(u64::from(PARTITIONS_PER_TOPIC)) as u32),
        false => rule,
    }
}

impl fmt::Display for FaultPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FaultPeriod { rules, duration, allows_partition_reopen: allows_reopen } = self;
        let rules: Vec<String> = rules.iter().map(Rule::to_string).collect();
        write!(f, "{} for {duration:?}", rules.join(" + "))?;
        if *allows_reopen { f.write_str(", reopening meanwhile") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_faults_are_reproducible_and_cover_every_error_and_hang() {
        let of = |seed| random_workload_faults(&mut Rng::new(seed));
        assert_eq!(of(7), of(7));
        let all: Vec<Rule> = (0..4_000).flat_map(|seed| of(seed).rules).collect();
        for (op, kind, errors) in INJECTABLE_ERRORS {
            for errno in *errors {
                let is = |rule: &&Rule| {
                    let same = rule.kind == Some(*kind) || *kind == FileRole::Other;
                    rule.op == *op && same && rule.fault == FaultResponse::Errno(*errno)
                };
                assert!(all.iter().any(|rule| is(&rule)), "{op:?} of {kind:?}: {errno}");
            }
        }
        for (op, kind) in INJECTABLE_HANGS {
            let hangs = |rule: &Rule| {
                let waits = matches!(rule.fault, FaultResponse::Held { .. });
                waits && (rule.op, rule.kind) == (*op, Some(*kind))
            };
            assert!(all.iter().any(hangs), "{op:?} of {kind:?}");
        }
        let opening = (0..400).flat_map(|seed| random_startup_faults(&mut Rng::new(seed)).rules);
        assert!(opening.into_iter().all(|rule| rule.op != Op::Read));
    }
}
