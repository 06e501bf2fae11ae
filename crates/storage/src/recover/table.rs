//! The decision about a log's end: a table of facts and verdicts, and the function that looks a
//! case up in it. Pure: the walk brings the facts, and the plan turns the verdict into steps.
//!
//! The crate's `INTERNALS.md` shows the same table, written from the rows; a test compares the two.

/// How the walk over the log's end stopped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Behind the last batch of a file.
    #[default]
    End,
    /// Inside a batch that the end of the file cuts short.
    Incomplete,
    /// At bytes that are not the log's next batch.
    Damage,
    /// At bytes that the device does not give back.
    Unreadable,
    /// Before it began: there is no file to walk.
    Missing,
}

/// Where the walk stopped, by what the manifest says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Position {
    /// Below the durable mark: these bytes were synced.
    Below,
    /// At the mark or above it.
    #[default]
    Above,
    /// There is no manifest: the files are the reference server's.
    NoManifest,
    /// Neither slot of the manifest can be used.
    ManifestLost,
}

/// What sources other than the mark prove about the bytes where the walk stopped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Proof {
    #[default]
    None,
    /// A gap in the journal or a closed segment shows that they were synced, and sound batches end the log.
    Synced,
    /// The journal holds them and all that follows.
    Journaled,
}

/// What stands behind the place where the walk stopped, in the same file or in files behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behind {
    Nothing,
    /// Files without a byte that is not zero, made ahead of need or left by a roll.
    Blank,
    /// A batch that verifies, a file with anything in it, or bytes that cannot be read.
    Bytes,
}

/// What is known about the end of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Facts {
    pub(crate) stop: Stop,
    pub(crate) position: Position,
    pub(crate) proof: Proof,
    pub(crate) behind: Behind,
}

/// What is done about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Create the partition.
    Create,
    /// Go on where the walk stopped.
    Keep,
    /// Cut the file where the walk stopped and take the files behind it away; whole batches in
    /// either go to quarantine first. Go on there.
    Cut,
    /// Leave every byte. Go on in a new segment behind every offset that may be taken.
    NewSegment,
}

/// One row: it applies where each fact is one of those listed.
pub(crate) struct Row {
    pub(crate) name: &'static str,
    stop: &'static [Stop],
    position: &'static [Case],
    behind: &'static [Behind],
    pub(crate) verdict: Verdict,
    /// Why it is done, for people.
    pub(crate) why: &'static str,
}

/// A position with any of these proofs.
type Case = (Position, &'static [Proof]);

const ANY_PROOF: &[Proof] = &[Proof::None, Proof::Synced, Proof::Journaled];
const BELOW: Case = (Position::Below, ANY_PROOF);
const PROVEN: Case = (Position::Above, &[Proof::Synced]);
const ABOVE: Case = (Position::Above, &[Proof::None, Proof::Journaled]);
const ABSENT: Case = (Position::NoManifest, ANY_PROOF);
const LOST: Case = (Position::ManifestLost, ANY_PROOF);
const ANY_POSITION: &[Case] = &[BELOW, PROVEN, ABOVE, ABSENT, LOST];
const JOURNALED: &[Proof] = &[Proof::Journaled];
const UNJOURNALED: &[Proof] = &[Proof::None, Proof::Synced];
const NO_MARK_OR_COPY: &[Case] =
    &[(Position::NoManifest, UNJOURNALED), (Position::ManifestLost, UNJOURNALED)];
const ANY: &[Behind] = &[Behind::Nothing, Behind::Blank, Behind::Bytes];

/// Every combination of facts has exactly one row.
pub(crate) const TABLE: &[Row] = &[
    Row {
        name: "new",
        stop: &[Stop::Missing],
        position: &[ABSENT],
        behind: ANY,
        verdict: Verdict::Create,
        why: "no data exists; files left by an interrupted creation are reused",
    },
    Row {
        name: "whole",
        stop: &[Stop::End],
        position: &[ABOVE],
        behind: &[Behind::Nothing, Behind::Blank],
        verdict: Verdict::Keep,
        why: "the log is intact; preallocated empty files are removed",
    },
    Row {
        name: "adopted",
        stop: &[Stop::End],
        position: &[ABSENT, LOST],
        behind: &[Behind::Nothing],
        verdict: Verdict::Keep,
        why: "the log is intact and has no manifest; one is created",
    },
    Row {
        name: "torn tail",
        stop: &[Stop::Incomplete, Stop::Damage],
        position: &[ABOVE, (Position::NoManifest, JOURNALED), (Position::ManifestLost, JOURNALED)],
        behind: ANY,
        verdict: Verdict::Cut,
        why: "a write was interrupted; its remains must not reappear after new batches",
    },
    Row {
        name: "stray segment",
        stop: &[Stop::End],
        position: &[ABOVE],
        behind: &[Behind::Bytes],
        verdict: Verdict::Cut,
        why: "a later file does not continue the log, so it is treated like a torn tail",
    },
    Row {
        name: "begun again",
        stop: &[Stop::Missing],
        position: &[ABOVE],
        behind: ANY,
        verdict: Verdict::Cut,
        why: "the mark is at the start of the missing file, so it held no synced data",
    },
    Row {
        name: "corrupt",
        stop: &[Stop::Incomplete, Stop::Damage],
        position: &[BELOW, PROVEN],
        behind: ANY,
        verdict: Verdict::NewSegment,
        why: "synced bytes changed, which no crash causes; nothing is truncated or repaired",
    },
    Row {
        name: "cut short",
        stop: &[Stop::End],
        position: &[BELOW, PROVEN],
        behind: ANY,
        verdict: Verdict::NewSegment,
        why: "the log ends before the mark: synced batches are lost and their offsets are not reused",
    },
    Row {
        name: "missing segment",
        stop: &[Stop::Missing],
        position: &[BELOW, PROVEN],
        behind: ANY,
        verdict: Verdict::NewSegment,
        why: "the file that holds the mark is missing; its offsets are not reused",
    },
    Row {
        name: "unreadable",
        stop: &[Stop::Unreadable],
        position: ANY_POSITION,
        behind: ANY,
        verdict: Verdict::NewSegment,
        why: "a read error does not prove a torn write: acknowledged batches may be there",
    },
    Row {
        name: "incomplete batch",
        stop: &[Stop::Incomplete],
        position: NO_MARK_OR_COPY,
        behind: &[Behind::Nothing],
        verdict: Verdict::Cut,
        why: "without a mark, only an incomplete last batch may be truncated",
    },
    Row {
        name: "incomplete batch inside",
        stop: &[Stop::Incomplete],
        position: NO_MARK_OR_COPY,
        behind: &[Behind::Blank, Behind::Bytes],
        verdict: Verdict::NewSegment,
        why: "data follows it, so its length is damaged rather than torn",
    },
    Row {
        name: "damage without a mark",
        stop: &[Stop::Damage],
        position: NO_MARK_OR_COPY,
        behind: ANY,
        verdict: Verdict::NewSegment,
        why: "without a mark, a torn write cannot be told from damage, so it counts as damage",
    },
    Row {
        name: "gap without a mark",
        stop: &[Stop::End],
        position: &[ABSENT, LOST],
        behind: &[Behind::Blank, Behind::Bytes],
        verdict: Verdict::NewSegment,
        why: "a later file's name shows that stored batches are missing",
    },
    Row {
        name: "no log left",
        stop: &[Stop::Missing],
        position: &[LOST],
        behind: ANY,
        verdict: Verdict::NewSegment,
        why: "a manifest exists without a log: the log restarts, and this is reported",
    },
];

impl Row {
    fn fits(&self, facts: Facts) -> bool {
        self.stop.contains(&facts.stop)
            && self
                .position
                .iter()
                .any(|(at, proofs)| *at == facts.position && proofs.contains(&facts.proof))
            && self.behind.contains(&facts.behind)
    }
}

/// The row that applies.
pub(crate) fn decide(facts: Facts) -> &'static Row {
    // Total by test, over every combination there is.
    TABLE.iter().find(|row| row.fits(facts)).expect("a row for every combination of facts")
}

#[cfg(test)]
mod tests {
    use super::*;

    const STOPS: &[Stop] =
        &[Stop::End, Stop::Incomplete, Stop::Damage, Stop::Unreadable, Stop::Missing];

    fn all_facts() -> Vec<Facts> {
        let mut all = Vec::new();
        for &stop in STOPS {
            for &(position, proofs) in ANY_POSITION {
                for &proof in proofs {
                    all.extend(ANY.iter().map(|&behind| Facts { stop, position, proof, behind }));
                }
            }
        }
        assert_eq!(all.len(), 5 * 4 * 3 * 3, "all lists above are complete");
        all
    }

    #[test]
    fn every_combination_of_facts_has_exactly_one_row() {
        for facts in all_facts() {
            let rows = TABLE.iter().filter(|row| row.fits(facts)).map(|row| row.name);
            assert_eq!(Vec::from_iter(rows), [decide(facts).name], "{facts:?}");
        }
        for row in TABLE {
            assert!(all_facts().into_iter().any(|it| row.fits(it)), "{} is unreachable", row.name);
        }
    }

    #[test]
    fn synced_bytes_are_never_cut_and_nothing_unreadable_is() {
        for facts in all_facts() {
            let is_proven = facts.position == Position::Above && facts.proof == Proof::Synced;
            if is_proven || facts.position == Position::Below || facts.stop == Stop::Unreadable {
                assert_eq!(decide(facts).verdict, Verdict::NewSegment, "{facts:?}");
            }
        }
    }

    fn words<T: Copy>(of: &[T], all: usize, word: impl Fn(T) -> &'static str) -> String {
        if of.len() == all {
            return "any".into();
        }
        of.iter().map(|one| word(*one)).collect::<Vec<_>>().join(", ")
    }

    /// The table as the document shows it.
    fn markdown() -> String {
        let mut lines = vec![
            "| row | the walk stops | position | data after it | action | reason |".to_owned(),
            "| --- | --- | --- | --- | --- | --- |".to_owned(),
        ];
        for row in TABLE {
            let stop = words(row.stop, STOPS.len(), |stop| match stop {
                Stop::End => "at the end",
                Stop::Incomplete => "in an incomplete batch",
                Stop::Damage => "at damage",
                Stop::Unreadable => "at an unreadable sector",
                Stop::Missing => "before it begins: no file",
            });
            let place = words(row.position, ANY_POSITION.len(), |case| match case {
                BELOW => "below the mark",
                PROVEN => "proven",
                ABOVE => "above the mark",
                ABSENT => "absent",
                LOST => "lost",
                (Position::NoManifest, JOURNALED) => "absent (journaled)",
                (Position::ManifestLost, JOURNALED) => "lost (journaled)",
                (Position::NoManifest, UNJOURNALED) => "absent (not journaled)",
                (Position::ManifestLost, UNJOURNALED) => "lost (not journaled)",
                _ => panic!("{case:?} has no description"),
            });
            let behind = words(row.behind, ANY.len(), |behind| match behind {
                Behind::Nothing => "nothing",
                Behind::Blank => "blank files",
                Behind::Bytes => "bytes",
            });
            let done = match row.verdict {
                Verdict::Create => "create",
                Verdict::Keep => "keep",
                Verdict::Cut => "truncate",
                Verdict::NewSegment => "new segment",
            };
            let (name, why) = (row.name, row.why);
            lines.push(format!("| `{name}` | {stop} | {place} | {behind} | {done} | {why} |"));
        }
        lines.join("\n")
    }

    #[test]
    fn the_document_shows_this_table() {
        let document = include_str!("../../INTERNALS.md");
        let table = markdown();
        assert!(document.contains(&table), "INTERNALS.md must show this table:\n\n{table}\n");
    }
}
