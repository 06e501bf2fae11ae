//! Trouble drawn from a seed: which operations are answered how, for how long.

use std::fmt;
use std::time::Duration;

use corelog_io::sim::Rng;

use super::stage::PARTITIONS;
use super::{Answer, Kind, Op, Rule, When};

/// Rules that hold together for a while.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Trouble {
    pub(super) rules: Vec<Rule>,
    pub(super) lasts: Duration,
    /// Poisoned partitions are reopened while it lasts, not only behind it.
    pub(super) reopens: bool,
}

/// What can be answered with which errors. `Kind::Other` stands for all kinds.
const ERRORS: &[(Op, Kind, &[i32])] = {
    use libc::{EACCES, EAGAIN, EDQUOT, EINTR, EIO, EMFILE, ENFILE, ENOSPC, EROFS};
    &[
        (Op::Write, Kind::Log, &[EIO, EIO, ENOSPC, EDQUOT, EROFS, EINTR, EAGAIN]),
        (Op::Write, Kind::Index, &[EIO, ENOSPC]),
        (Op::Write, Kind::Manifest, &[EIO, ENOSPC, EROFS]),
        (Op::Write, Kind::Other, &[EIO, ENOSPC, EROFS]),
        (Op::Read, Kind::Log, &[EIO, EIO, EINTR, EAGAIN]),
        (Op::Read, Kind::Index, &[EIO]),
        (Op::Fdatasync, Kind::Log, &[EIO, ENOSPC, EDQUOT]),
        (Op::Fsync, Kind::Log, &[EIO]),
        (Op::Fdatasync, Kind::Manifest, &[EIO]),
        (Op::Fdatasync, Kind::Other, &[EIO, ENOSPC]),
        (Op::SyncDir, Kind::Dir, &[EIO]),
        (Op::Open, Kind::Log, &[EMFILE, ENFILE, EACCES, EIO]),
        (Op::Open, Kind::Index, &[EMFILE, EIO]),
        (Op::Open, Kind::Dir, &[EMFILE, EIO]),
        (Op::Create, Kind::Log, &[EMFILE, ENOSPC, EROFS, EIO, EDQUOT]),
        (Op::Create, Kind::Index, &[EIO, ENOSPC, EMFILE]),
        (Op::Create, Kind::Other, &[EIO, ENOSPC, EMFILE, EROFS]),
        (Op::Allocate, Kind::Log, &[ENOSPC, ENOSPC, EDQUOT, EIO]),
        (Op::Truncate, Kind::Log, &[EIO]),
        (Op::Rename, Kind::Other, &[EIO, EROFS]),
        (Op::Unlink, Kind::Other, &[EIO, EROFS]),
    ]
};

/// What may hang until the trouble ends. FUSE keeps the inode's lock for syncs and allocations of a
/// log, so that a whole shard would wait: see docs/testing.md.
const HANGS: &[(Op, Kind)] = &[
    (Op::Write, Kind::Log),
    (Op::Read, Kind::Log),
    (Op::Create, Kind::Log),
    (Op::SyncDir, Kind::Dir),
    (Op::Write, Kind::Manifest),
];

/// The errors of a journal that is in use.
const JOURNAL_ERRORS: &[(Op, i32)] = {
    use libc::{EIO, ENOSPC, EROFS};
    &[(Op::Write, EIO), (Op::Write, ENOSPC), (Op::Write, EROFS), (Op::Fdatasync, EIO)]
};
/// The errors of a startup that removes the old journals and creates new ones.
const REPLACING_ERRORS: &[(Op, i32)] = {
    use libc::{EIO, ENOSPC};
    &[(Op::Unlink, EIO), (Op::Create, ENOSPC), (Op::Allocate, ENOSPC), (Op::Write, EIO)]
};
/// Longer than a full journal waits for a drain.
const STALL: Duration = Duration::from_millis(4_500);

/// A running engine's, if it has journals: half of the time they are affected too.
pub(super) fn with_journal(random: &mut Rng) -> Trouble {
    let mut trouble = drawn(random);
    let (op, errno) = random.pick(JOURNAL_ERRORS);
    let (op, answer) = match random.below(24) {
        0..=7 => (op, Answer::Errno(errno)),
        8 => (op, Answer::Slow(Duration::from_millis(random.pick(&[10, 100])))),
        9 | 10 => (Op::Write, Answer::Held { then: random.pick(&[None, Some(libc::EIO)]) }),
        11 => {
            let hangs = Rule::new(Op::Write, Kind::Log, Answer::Held { then: None }).of(0);
            return Trouble { rules: vec![hangs], lasts: STALL, reopens: true };
        }
        _ => return trouble,
    };
    let when = random.pick(&[When::Always, When::Always, When::Nth(3), When::From(5)]);
    trouble.rules[0] = Rule::new(op, Kind::Journal, answer).when(when);
    trouble
}

/// Fails every drain, so that a close leaves batches in the journals.
pub(super) fn of_drains(random: &mut Rng) -> Trouble {
    let answer = Answer::Errno(random.pick(&[libc::ENOSPC, libc::EIO]));
    let rules = vec![Rule::new(Op::Write, Kind::Log, answer)];
    Trouble { rules, lasts: Duration::from_millis(300), reopens: false }
}

/// An opening's, if there may be journals to replay and replace.
pub(super) fn of_opening_with_journal(random: &mut Rng) -> Trouble {
    let mut trouble = if random.once_in(3) { of_drains(random) } else { of_opening(random) };
    if random.once_in(3) {
        let (op, errno) = random.pick(REPLACING_ERRORS);
        trouble.rules[0] = Rule::new(op, Kind::Journal, Answer::Errno(errno));
    }
    trouble
}

/// A running engine's.
pub(super) fn drawn(random: &mut Rng) -> Trouble {
    let count = random.pick(&[1, 1, 1, 2, 2, 3, 4]);
    let rules: Vec<Rule> = (0..count).map(|_| rule(random)).collect();
    let lasts = Duration::from_millis(random.pick(&[1, 10, 50, 200, 500, 1_500]));
    // What a recovery cannot read it keeps, and goes on behind it: then offsets are not dense.
    let hides = |rule: &Rule| matches!(rule.op, Op::Read | Op::Open | Op::List | Op::Lookup);
    let reopens = random.once_in(2) && !rules.iter().any(hides);
    Trouble { rules, lasts, reopens }
}

/// An opening's: everything but what would hide data, which is answered by damage that is named.
pub(super) fn of_opening(random: &mut Rng) -> Trouble {
    loop {
        let mut trouble = drawn(random);
        let waits = |rule: &Rule| matches!(rule.answer, Answer::Held { .. });
        let hides = |rule: &Rule| matches!(rule.op, Op::Read | Op::Open | Op::List | Op::Lookup);
        trouble.rules.retain(|rule| !waits(rule) && !hides(rule));
        if !trouble.rules.is_empty() {
            return trouble;
        }
    }
}

fn rule(random: &mut Rng) -> Rule {
    let (op, kind, answer) = match random.below(10) {
        0..=5 => {
            let (op, kind, errors) = random.pick(ERRORS);
            (op, kind, Answer::Errno(random.pick(errors)))
        }
        6 => (Op::Read, Kind::Log, random.pick(&[Answer::Short, Answer::Ragged])),
        7 | 8 => {
            let (op, kind, _) = random.pick(ERRORS);
            (op, kind, Answer::Slow(Duration::from_millis(random.pick(&[1, 10, 100, 400]))))
        }
        _ => {
            let (op, kind) = random.pick(HANGS);
            let then = random.pick(&[None, None, Some(libc::EIO)]);
            (op, kind, Answer::Held { then })
        }
    };
    let rule = match kind {
        Kind::Other => Rule::any(op, answer),
        kind => Rule::new(op, kind, answer),
    };
    let rule = rule.when(match random.below(4) {
        0 | 1 => When::Always,
        2 => When::Nth(random.below(20)),
        _ => When::From(random.below(20)),
    });
    match !random.once_in(4) {
        true => rule.of(random.below(u64::from(PARTITIONS)) as u32),
        false => rule,
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Trouble { rules, lasts, reopens } = self;
        let rules: Vec<String> = rules.iter().map(Rule::to_string).collect();
        write!(f, "{} for {lasts:?}", rules.join(" + "))?;
        if *reopens { f.write_str(", reopening meanwhile") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_trouble_and_many_give_all_of_it() {
        let of = |seed| drawn(&mut Rng::new(seed));
        assert_eq!(of(7), of(7));
        let all: Vec<Rule> = (0..4_000).flat_map(|seed| of(seed).rules).collect();
        for (op, kind, errors) in ERRORS {
            for errno in *errors {
                let is = |rule: &&Rule| {
                    let same = rule.kind == Some(*kind) || *kind == Kind::Other;
                    rule.op == *op && same && rule.answer == Answer::Errno(*errno)
                };
                assert!(all.iter().any(|rule| is(&rule)), "{op:?} of {kind:?}: {errno}");
            }
        }
        for (op, kind) in HANGS {
            let hangs = |rule: &Rule| {
                let waits = matches!(rule.answer, Answer::Held { .. });
                waits && (rule.op, rule.kind) == (*op, Some(*kind))
            };
            assert!(all.iter().any(hangs), "{op:?} of {kind:?}");
        }
        let opening = (0..400).flat_map(|seed| of_opening(&mut Rng::new(seed)).rules);
        assert!(opening.into_iter().all(|rule| rule.op != Op::Read));
    }
}
