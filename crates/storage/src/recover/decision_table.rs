//! The decision table for recovering a log's tail, and the function that looks up a case in it.
//! This module performs no I/O. The walk over the tail supplies the facts, and the plan turns the
//! chosen action into steps.
//!
//! The crate's `INTERNALS.md` contains the same table, generated from these rules. A test checks
//! that the two match.

/// The reason why the walk over the log's tail stopped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum WalkStopReason {
    /// After the last batch of a file.
    #[default]
    EndOfBatches,
    /// The file ends in the middle of a batch.
    IncompleteBatch,
    /// At bytes that are not the log's next batch.
    Damage,
    /// At bytes that the device fails to read.
    Unreadable,
    /// The segment file at which the walk should begin is missing.
    MissingFile,
}

/// Where the walk stopped, relative to the manifest's durable mark.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum StopPosition {
    /// Below the durable mark: these bytes were synced.
    BelowMark,
    /// At the mark or above it.
    #[default]
    AboveMark,
    /// There is no manifest, as in a directory written by the reference server (Iggy).
    NoManifest,
    /// Neither slot of the manifest can be used.
    ManifestDamaged,
}

/// Evidence other than the durable mark about the bytes at which the walk stopped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum DurabilityProof {
    #[default]
    None,
    /// Valid batches follow, and the bytes count as synced: either they bypassed the journal and
    /// later batches were journaled, or no crash explains their damage and nothing can refill them.
    Synced,
    /// The journal holds these bytes and all later ones.
    Journaled,
}

/// The data after the point where the walk stopped, in the same file or in later files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataAfterStop {
    Nothing,
    /// Files that contain only zeros: preallocated, or left by a segment roll.
    ZeroFilledFiles,
    /// A valid batch, a later file with non-zero bytes, or unreadable bytes.
    PossibleBatches,
}

/// The findings about a log's tail that determine the recovery action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TailFacts {
    pub(crate) stop_reason: WalkStopReason,
    pub(crate) position: StopPosition,
    pub(crate) proof: DurabilityProof,
    pub(crate) data_after_stop: DataAfterStop,
}

/// The action that recovery takes on a log's tail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecoveryAction {
    /// Create the partition.
    Create,
    /// Continue the log where the walk stopped.
    Keep,
    /// Truncate the file where the walk stopped, remove the later files, and continue the log
    /// there. Any whole batches in the removed data are quarantined first.
    Truncate,
    /// Leave all data in place, and continue in a new segment after every offset that may have been
    /// issued.
    ContinueInNewSegment,
}

/// One row of the decision table. It applies if each fact has one of the listed values.
pub(crate) struct RecoveryRule {
    pub(crate) name: &'static str,
    stop_reasons: &'static [WalkStopReason],
    stop_positions: &'static [PositionPattern],
    data_after_stop: &'static [DataAfterStop],
    pub(crate) action: RecoveryAction,
    /// The reason for the action, as shown to operators.
    pub(crate) reason: &'static str,
}

/// Matches a stop position combined with any of the listed proofs.
type PositionPattern = (StopPosition, &'static [DurabilityProof]);

const ANY_PROOF: &[DurabilityProof] =
    &[DurabilityProof::None, DurabilityProof::Synced, DurabilityProof::Journaled];
const BELOW_MARK: PositionPattern = (StopPosition::BelowMark, ANY_PROOF);
const PROVEN_SYNCED: PositionPattern = (StopPosition::AboveMark, &[DurabilityProof::Synced]);
const ABOVE_MARK: PositionPattern =
    (StopPosition::AboveMark, &[DurabilityProof::None, DurabilityProof::Journaled]);
const MANIFEST_ABSENT: PositionPattern = (StopPosition::NoManifest, ANY_PROOF);
const MANIFEST_DAMAGED: PositionPattern = (StopPosition::ManifestDamaged, ANY_PROOF);
const ANY_POSITION: &[PositionPattern] =
    &[BELOW_MARK, PROVEN_SYNCED, ABOVE_MARK, MANIFEST_ABSENT, MANIFEST_DAMAGED];
const JOURNALED: &[DurabilityProof] = &[DurabilityProof::Journaled];
const UNJOURNALED: &[DurabilityProof] = &[DurabilityProof::None, DurabilityProof::Synced];
const NO_USABLE_MANIFEST_AND_UNJOURNALED: &[PositionPattern] =
    &[(StopPosition::NoManifest, UNJOURNALED), (StopPosition::ManifestDamaged, UNJOURNALED)];
const ANY_DATA_AFTER_STOP: &[DataAfterStop] =
    &[DataAfterStop::Nothing, DataAfterStop::ZeroFilledFiles, DataAfterStop::PossibleBatches];

/// The decision table. Every combination of facts matches exactly one rule.
pub(crate) const RULES: &[RecoveryRule] = &[
    RecoveryRule {
        name: "new",
        stop_reasons: &[WalkStopReason::MissingFile],
        stop_positions: &[MANIFEST_ABSENT],
        data_after_stop: ANY_DATA_AFTER_STOP,
        action: RecoveryAction::Create,
        reason: "no data exists; files left by an interrupted creation are reused",
    },
    RecoveryRule {
        name: "whole",
        stop_reasons: &[WalkStopReason::EndOfBatches],
        stop_positions: &[ABOVE_MARK],
        data_after_stop: &[DataAfterStop::Nothing, DataAfterStop::ZeroFilledFiles],
        action: RecoveryAction::Keep,
        reason: "the log is intact; preallocated empty files are removed",
    },
    RecoveryRule {
        name: "adopted",
        stop_reasons: &[WalkStopReason::EndOfBatches],
        stop_positions: &[MANIFEST_ABSENT, MANIFEST_DAMAGED],
        data_after_stop: &[DataAfterStop::Nothing],
        action: RecoveryAction::Keep,
        reason: "the log is intact and has no manifest; one is created",
    },
    RecoveryRule {
        name: "torn tail",
        stop_reasons: &[WalkStopReason::IncompleteBatch, WalkStopReason::Damage],
        stop_positions: &[
            ABOVE_MARK,
            (StopPosition::NoManifest, JOURNALED),
            (StopPosition::ManifestDamaged, JOURNALED),
        ],
        data_after_stop: ANY_DATA_AFTER_STOP,
        action: RecoveryAction::Truncate,
        reason: "a write was interrupted; its remains must not reappear after new batches",
    },
    RecoveryRule {
        name: "stray segment",
        stop_reasons: &[WalkStopReason::EndOfBatches],
        stop_positions: &[ABOVE_MARK],
        data_after_stop: &[DataAfterStop::PossibleBatches],
        action: RecoveryAction::Truncate,
        reason: "a later file does not continue the log, so it is treated like a torn tail",
    },
    RecoveryRule {
        name: "begun again",
        stop_reasons: &[WalkStopReason::MissingFile],
        stop_positions: &[ABOVE_MARK],
        data_after_stop: ANY_DATA_AFTER_STOP,
        action: RecoveryAction::Truncate,
        reason: "the mark is at the start of the missing file, so it held no synced data",
    },
    RecoveryRule {
        name: "corrupt",
        stop_reasons: &[WalkStopReason::IncompleteBatch, WalkStopReason::Damage],
        stop_positions: &[BELOW_MARK, PROVEN_SYNCED],
        data_after_stop: ANY_DATA_AFTER_STOP,
        action: RecoveryAction::ContinueInNewSegment,
        reason: "synced bytes changed, which no crash causes; nothing is truncated or repaired",
    },
    RecoveryRule {
        name: "cut short",
        stop_reasons: &[WalkStopReason::EndOfBatches],
        stop_positions: &[BELOW_MARK, PROVEN_SYNCED],
        data_after_stop: ANY_DATA_AFTER_STOP,
        action: RecoveryAction::ContinueInNewSegment,
        reason: "the log ends before the mark: synced batches are lost and their offsets are not reused",
    },
    RecoveryRule {
        name: "missing segment",
        stop_reasons: &[WalkStopReason::MissingFile],
        stop_positions: &[BELOW_MARK, PROVEN_SYNCED],
        data_after_stop: ANY_DATA_AFTER_STOP,
        action: RecoveryAction::ContinueInNewSegment,
        reason: "the file that holds the mark is missing; its offsets are not reused",
    },
    RecoveryRule {
        name: "unreadable",
        stop_reasons: &[WalkStopReason::Unreadable],
        stop_positions: ANY_POSITION,
        data_after_stop: ANY_DATA_AFTER_STOP,
        action: RecoveryAction::ContinueInNewSegment,
        reason: "a read error does not prove a torn write: acknowledged batches may be there",
    },
    RecoveryRule {
        name: "incomplete batch",
        stop_reasons: &[WalkStopReason::IncompleteBatch],
        stop_positions: NO_USABLE_MANIFEST_AND_UNJOURNALED,
        data_after_stop: &[DataAfterStop::Nothing],
        action: RecoveryAction::Truncate,
        reason: "without a mark, only an incomplete last batch may be truncated",
    },
    RecoveryRule {
        name: "incomplete batch inside",
        stop_reasons: &[WalkStopReason::IncompleteBatch],
        stop_positions: NO_USABLE_MANIFEST_AND_UNJOURNALED,
        data_after_stop: &[DataAfterStop::ZeroFilledFiles, DataAfterStop::PossibleBatches],
        action: RecoveryAction::ContinueInNewSegment,
        reason: "data follows it, so its length is damaged rather than torn",
    },
    RecoveryRule {
        name: "damage without a mark",
        stop_reasons: &[WalkStopReason::Damage],
        stop_positions: NO_USABLE_MANIFEST_AND_UNJOURNALED,
        data_after_stop: ANY_DATA_AFTER_STOP,
        action: RecoveryAction::ContinueInNewSegment,
        reason: "without a mark, a torn write cannot be told from damage, so it counts as damage",
    },
    RecoveryRule {
        name: "gap without a mark",
        stop_reasons: &[WalkStopReason::EndOfBatches],
        stop_positions: &[MANIFEST_ABSENT, MANIFEST_DAMAGED],
        data_after_stop: &[DataAfterStop::ZeroFilledFiles, DataAfterStop::PossibleBatches],
        action: RecoveryAction::ContinueInNewSegment,
        reason: "a later file's name shows that stored batches are missing",
    },
    RecoveryRule {
        name: "no log left",
        stop_reasons: &[WalkStopReason::MissingFile],
        stop_positions: &[MANIFEST_DAMAGED],
        data_after_stop: ANY_DATA_AFTER_STOP,
        action: RecoveryAction::ContinueInNewSegment,
        reason: "a manifest exists without a log: the log restarts, and this is reported",
    },
];

impl RecoveryRule {
    fn applies_to(&self, facts: TailFacts) -> bool {
        self.stop_reasons.contains(&facts.stop_reason)
            && self
                .stop_positions
                .iter()
                .any(|(at, proofs)| *at == facts.position && proofs.contains(&facts.proof))
            && self.data_after_stop.contains(&facts.data_after_stop)
    }
}

/// Returns the rule that applies to `facts`.
pub(crate) fn find_rule(facts: TailFacts) -> &'static RecoveryRule {
    // A test checks that every combination of facts has a rule.
    RULES.iter().find(|row| row.applies_to(facts)).expect("a row for every combination of facts")
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL_STOP_REASONS: &[WalkStopReason] = &[
        WalkStopReason::EndOfBatches,
        WalkStopReason::IncompleteBatch,
        WalkStopReason::Damage,
        WalkStopReason::Unreadable,
        WalkStopReason::MissingFile,
    ];

    fn all_fact_combinations() -> Vec<TailFacts> {
        let mut all = Vec::new();
        for &stop in ALL_STOP_REASONS {
            for &(position, proofs) in ANY_POSITION {
                for &proof in proofs {
                    all.extend(ANY_DATA_AFTER_STOP.iter().map(|&following| TailFacts {
                        stop_reason: stop,
                        position,
                        proof,
                        data_after_stop: following,
                    }));
                }
            }
        }
        assert_eq!(all.len(), 5 * 4 * 3 * 3, "all lists above are complete");
        all
    }

    #[test]
    fn every_combination_of_facts_matches_exactly_one_rule() {
        for facts in all_fact_combinations() {
            let rows = RULES.iter().filter(|row| row.applies_to(facts)).map(|row| row.name);
            assert_eq!(Vec::from_iter(rows), [find_rule(facts).name], "{facts:?}");
        }
        for row in RULES {
            assert!(
                all_fact_combinations().into_iter().any(|it| row.applies_to(it)),
                "{} is unreachable",
                row.name
            );
        }
    }

    #[test]
    fn synced_or_unreadable_bytes_are_never_truncated() {
        for facts in all_fact_combinations() {
            let is_proven =
                facts.position == StopPosition::AboveMark && facts.proof == DurabilityProof::Synced;
            if is_proven
                || facts.position == StopPosition::BelowMark
                || facts.stop_reason == WalkStopReason::Unreadable
            {
                assert_eq!(
                    find_rule(facts).action,
                    RecoveryAction::ContinueInNewSegment,
                    "{facts:?}"
                );
            }
        }
    }

    fn format_markdown_cell<T: Copy>(
        of: &[T],
        all: usize,
        word: impl Fn(T) -> &'static str,
    ) -> String {
        if of.len() == all {
            return "any".into();
        }
        of.iter().map(|one| word(*one)).collect::<Vec<_>>().join(", ")
    }

    /// Renders the decision table as it appears in `INTERNALS.md`.
    fn table_as_markdown() -> String {
        let mut lines = vec![
            "| row | the walk stops | position | data after it | action | reason |".to_owned(),
            "| --- | --- | --- | --- | --- | --- |".to_owned(),
        ];
        for row in RULES {
            let stop =
                format_markdown_cell(row.stop_reasons, ALL_STOP_REASONS.len(), |stop| match stop {
                    WalkStopReason::EndOfBatches => "at the end",
                    WalkStopReason::IncompleteBatch => "in an incomplete batch",
                    WalkStopReason::Damage => "at damage",
                    WalkStopReason::Unreadable => "at an unreadable sector",
                    WalkStopReason::MissingFile => "before it begins: no file",
                });
            let position =
                format_markdown_cell(row.stop_positions, ANY_POSITION.len(), |case| match case {
                    BELOW_MARK => "below the mark",
                    PROVEN_SYNCED => "proven",
                    ABOVE_MARK => "above the mark",
                    MANIFEST_ABSENT => "absent",
                    MANIFEST_DAMAGED => "lost",
                    (StopPosition::NoManifest, JOURNALED) => "absent (journaled)",
                    (StopPosition::ManifestDamaged, JOURNALED) => "lost (journaled)",
                    (StopPosition::NoManifest, UNJOURNALED) => "absent (not journaled)",
                    (StopPosition::ManifestDamaged, UNJOURNALED) => "lost (not journaled)",
                    _ => panic!("{case:?} has no description"),
                });
            let following =
                format_markdown_cell(row.data_after_stop, ANY_DATA_AFTER_STOP.len(), |following| {
                    match following {
                        DataAfterStop::Nothing => "nothing",
                        DataAfterStop::ZeroFilledFiles => "blank files",
                        DataAfterStop::PossibleBatches => "bytes",
                    }
                });
            let action = match row.action {
                RecoveryAction::Create => "create",
                RecoveryAction::Keep => "keep",
                RecoveryAction::Truncate => "truncate",
                RecoveryAction::ContinueInNewSegment => "new segment",
            };
            let name = row.name;
            let why = row.reason;
            lines.push(format!(
                "| `{name}` | {stop} | {position} | {following} | {action} | {why} |"
            ));
        }
        lines.join("\n")
    }

    #[test]
    fn internals_md_contains_the_current_recovery_table() {
        let document = include_str!("../../INTERNALS.md");
        let table = table_as_markdown();
        assert!(document.contains(&table), "INTERNALS.md must show this table:\n\n{table}\n");
    }
}
