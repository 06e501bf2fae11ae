//! The steps after the walk: the evidence is stored, the log is made durable, its files change, and the mark moves.

use corelog_format::{FormatError, Mark, segment_file_name};

use super::{Context, Outcome, Space, replay};
use crate::dir::manifest::{Bounds, empty_at};
use crate::error::OpenError;
use crate::recover::step::{CUT_INTENT, Step};
use crate::recover::survey::Survey;
use crate::recover::survey::resync::Later;
use crate::recover::survey::torn::{SECTOR, STUB};
use crate::recover::survey::walk::Walked;
use crate::recover::table::{Behind, Facts, Position, Proof, Stop, Verdict, decide};
use crate::recover::{OpenDamage, OpenReport, bypassed};
use crate::segment::set::log_path;

/// A batch found after damage is taken for a payload if its timestamp leads both the clock and the
/// log before it by more than this: one day.
const CLOCK_STEP_MAX_US: u64 = 86_400_000_000;

/// Creates the log. The manifest stays empty until the names of both files are durable.
pub(in crate::recover) fn create(survey: &Survey, report: &mut OpenReport) -> (Vec<Step>, Outcome) {
    assert!(survey.bounds.is_none() && survey.logs.len() <= 1, "a new log replaces nothing");
    let (stop, position) = (Stop::Missing, Position::NoManifest);
    let row = decide(Facts { stop, position, proof: Proof::None, behind: Behind::Nothing });
    (report.row, report.why, report.created) = (row.name, row.why, true);
    let bounds = Bounds::empty(empty_at(0, 0));
    // A sync does not cover the names of an earlier attempt whose own sync failed.
    let stale = Step::Remove(segment_file_name(0));
    let steps = vec![
        Step::CreateDirectory,
        stale,
        Step::CreateManifest,
        Step::CreateSegment(0),
        Step::Commit(bounds),
    ];
    (steps, Outcome { segments: vec![0], bounds, ..Outcome::default() })
}

/// Restores damaged batches from the journal, if that saves later ones. The log must then be walked again.
pub(in crate::recover) fn restore(context: &Context<'_>, walked: &Walked) -> Option<Vec<Step>> {
    let (Mark { position, next_offset: offset, .. }, len) = (walked.end, walked.len);
    let is_possible =
        walked.row().verdict == Verdict::Cut && !walked.is_linked && newer_format(walked).is_none();
    if !is_possible || context.progress.restored >= Some(offset) {
        return None;
    }
    let bytes = bypassed::copies(context.journaled, walked)?;
    let range = position..position + bytes.len() as u64;
    (range.end <= len)
        .then(|| vec![Step::KeepAltered { offset, range }, Step::Restore { position, bytes, len }])
}

/// Carries out the table's verdict.
pub(in crate::recover) fn recover(
    context: &Context<'_>,
    survey: &Survey,
    walked: &Walked,
    report: &mut OpenReport,
) -> Result<(Vec<Step>, Outcome), OpenError> {
    if let Some((segment, why)) = newer_format(walked) {
        return Err(OpenError::NewerFormat { path: log_path(&context.place.dir, segment), why });
    }
    let row = walked.row();
    if report.row.is_empty() {
        (report.row, report.why, report.recovered_batches) = (row.name, row.why, walked.batches);
    }
    let (verdict, has_space) = (row.verdict, context.space == Space::Available);
    let mut plan = Planner { context, survey, walked, verdict, has_space, steps: Vec::new() };
    let outcome = match verdict {
        Verdict::NewSegment => plan.continue_after_damage(report)?,
        Verdict::Keep | Verdict::Cut => plan.continue_at_stop(),
        Verdict::Create => unreachable!("a new log is not walked"),
    };
    if walked.is_altered && context.space == Space::ReadOnly {
        // No quarantined copy reports it.
        report.add_damage(damage(walked));
    }
    let end = outcome.bounds.mark;
    assert!(end.next_offset >= walked.end.next_offset, "no walked offset is issued again");
    assert_eq!(outcome.segments.last(), Some(&end.segment), "the log ends in its last segment");
    let is_destructive = |step: &Step| {
        matches!(step, Step::SetLen(_) | Step::SetAside { .. } | Step::RenewSegment(_))
    };
    assert!(
        has_space || !plan.steps.iter().any(is_destructive),
        "nothing is removed without its evidence"
    );
    Ok((plan.steps, outcome))
}

/// The segment and the cause, if a batch of a newer format follows the walk's end.
fn newer_format(walked: &Walked) -> Option<(u64, FormatError)> {
    let at_stop =
        walked.why.filter(FormatError::is_newer_format).map(|why| (walked.end.segment, why));
    at_stop.or_else(|| walked.remains().find_map(|file| Some((file.segment, file.searched.newer?))))
}

struct Planner<'a> {
    context: &'a Context<'a>,
    survey: &'a Survey,
    walked: &'a Walked,
    verdict: Verdict,
    has_space: bool,
    steps: Vec<Step>,
}

impl Planner<'_> {
    /// Truncates the log where the walk stopped, and sets the later files aside.
    fn continue_at_stop(&mut self) -> Outcome {
        let Planner { context, survey, walked, .. } = *self;
        let (end, rest, mark) = (walked.end, walked.rest, survey.mark());
        assert!(
            mark.is_none_or(|it| (it.segment, it.position) <= (end.segment, end.position)),
            "synced bytes stay"
        );
        let mut outcome = self.outcome(walked.kept.clone(), end);
        if !self.has_space {
            let unstored = mark.map(|mark| mark.next_offset..=end.next_offset);
            let synced = context
                .synced
                .filter(|it| unstored.is_some_and(|all| all.contains(&it.next_offset)));
            // With only the stored mark, polls of a synced topic would end there and hide acknowledged batches.
            let durable = synced.or(mark.filter(|_| !context.config.enforce_fsync));
            outcome.unsynced_from = durable.filter(|_| context.space >= Space::Frozen);
            if outcome.unsynced_from.is_none() {
                self.make_durable();
            }
            return outcome;
        }
        let range = end.position..rest.used.max(end.position);
        self.steps.extend(
            walked
                .is_altered
                .then(|| Step::KeepAltered { offset: end.next_offset, range: range.clone() }),
        );
        if self.verdict == Verdict::Cut {
            let (segment, stem) =
                (end.segment, format!("{}.from-{}", segment_file_name(end.segment), end.position));
            self.steps.extend((rest.reached.is_some() || rest.strays).then_some(Step::KeepPart {
                segment,
                stem,
                range,
            }));
            outcome.cut_bytes = walked.len.saturating_sub(end.position);
        }
        self.steps.extend(walked.is_linked.then_some(Step::Unshare(walked.len)));
        let len = self.make_durable();
        self.steps.extend(walked.behind.iter().map(set_aside));
        if walked.stop == Stop::Missing {
            // The mark is here already, so it does not show that the new name is durable.
            self.steps
                .extend([Step::Touch(CUT_INTENT.to_owned()), Step::CreateSegment(end.segment)]);
            self.steps.extend((!survey.has_intent).then(|| Step::Remove(CUT_INTENT.to_owned())));
        } else if end.position == 0 && mark.is_none_or(|mark| mark.segment < end.segment) {
            self.steps.push(Step::RenewSegment(end.segment));
        } else if len != end.position {
            self.truncate(len);
        }
        match mark {
            Some(mark) if mark == end => {}
            // A mark inside a segment was stored after the sync of its name.
            Some(mark) if mark.segment == end.segment && mark.position > 0 => {
                self.steps.push(Step::Advance(end))
            }
            Some(_) => self.steps.extend([Step::SyncDirectory, Step::Advance(end)]),
            None => self.adopt(outcome.bounds),
        }
        outcome
    }

    /// Truncates the active file, which has `len` bytes.
    ///
    /// After a kill before the sync, the next recovery would find nothing to do, and a later power cut
    /// could mix the old tail or length with new batches, which looks altered. A stub therefore stays until
    /// the rest is durably gone. A synced topic needs none, because it syncs before its first write.
    fn truncate(&mut self, len: u64) {
        let Mark { segment, position, .. } = self.walked.end;
        let is_preallocated = self.verdict == Verdict::Keep && len.is_multiple_of(SECTOR as u64);
        if !self.context.config.enforce_fsync && !is_preallocated && len > position + STUB {
            self.steps.push(Step::SetLen(position + STUB));
        } else if len == position + STUB {
            self.steps.push(Step::SyncSegment(segment));
        }
        self.steps.push(Step::SetLen(position));
    }

    /// Leaves the damage in place, and begins a segment after every offset that may be taken.
    fn continue_after_damage(&mut self, report: &mut OpenReport) -> Result<Outcome, OpenError> {
        let Planner { context, survey, walked, .. } = *self;
        let (at, damage) = (walked.known.and(walked.found).next_offset, damage(walked));
        if context.space < Space::Frozen {
            self.steps.extend(damage.iter().filter_map(OpenDamage::offset).map(Step::RecordDamage));
        }
        self.steps.extend(replay::keep(&replay::passed_over(context, walked, &damage)?, None));
        report.add_damage(damage);
        let (blank, staying): (Vec<Later>, Vec<Later>) =
            walked.behind.iter().filter(|it| it.segment != at).partition(|it| it.is_blank());
        // A file with the new segment's name holds no batch, but its bytes are kept.
        let occupant = walked
            .remains()
            .skip(usize::from(walked.stop == Stop::Missing))
            .find(|it| it.segment == at);
        let used = occupant.filter(|_| self.has_space).map_or(0, |file| file.searched.used);
        self.steps.extend((used > 0).then(|| Step::KeepPart {
            segment: at,
            stem: segment_file_name(at),
            range: 0..used,
        }));
        self.make_durable();
        self.steps.push(Step::Close);
        let segments = walked.kept.iter().copied().chain(staying.iter().map(|file| file.segment));
        let outcome = self.outcome(segments.collect(), empty_at(at, self.latest_timestamp()));
        if self.has_space {
            self.steps.extend(blank.iter().map(set_aside));
            // In a sealed segment, preallocated space would count as damage.
            if let Some(&Later { segment, searched }) =
                staying.last().filter(|it| it.reached().next_offset == at)
                && searched.sound_end == searched.used
                && searched.unreadable.is_none()
            {
                self.steps.push(Step::ReleaseSpace { segment, len: searched.used });
            }
            self.steps.push(if occupant.is_some() {
                Step::RenewSegment(at)
            } else {
                Step::CreateSegment(at)
            });
        }
        match survey.bounds {
            // Even without the new file: polls report this end, so no offset below it may be issued later.
            Some(_) if self.has_space || (blank.is_empty() && occupant.is_none()) => {
                self.steps.extend([Step::SyncDirectory, Step::Skip(outcome.bounds)])
            }
            None if self.has_space => self.adopt(outcome.bounds),
            _ => {}
        }
        Ok(Outcome { cut_bytes: used, ..outcome })
    }

    /// An upper bound for the timestamps before a new segment. An unreadable batch may have any up to now.
    fn latest_timestamp(&self) -> u64 {
        let (context, known) = (self.context, self.walked.known.last_timestamp);
        let plausible = known.max(context.now_us).saturating_add(CLOCK_STEP_MAX_US);
        let found =
            Some(self.walked.found.last_timestamp).filter(|found| *found <= plausible).unwrap_or(0);
        // A replica's next batch may have been stamped long ago.
        known.max(if context.is_replica {
            found
        } else {
            found.max(context.now_us).min(context.ceiling_us)
        })
    }

    /// Rewrites what is in doubt, and syncs whatever else the mark will pass. Returns the active file's length then.
    fn make_durable(&mut self) -> u64 {
        let (walked, mut active_len) = (self.walked, self.walked.len);
        let tail = if walked.is_proven() { walked.sound_tail() } else { Vec::new() };
        for above in walked.above.iter().chain(&tail) {
            let is_active = above.segment == walked.end.segment;
            // Zeros after the last batch go now, unless the length is still needed as evidence.
            let keeps_len = is_active
                && (self.verdict != Verdict::Keep || (walked.is_altered && !self.has_space));
            let len = if keeps_len { above.len } else { above.range.end };
            active_len = if is_active { len } else { active_len };
            self.steps.push(Step::Rewrite(above.clone(), len));
        }
        let is_skipped = self.verdict == Verdict::NewSegment;
        let is_unsynced = |segment: &u64| {
            self.survey.bounds.is_none() || (is_skipped && *segment >= walked.end.segment)
        };
        let later = walked.behind.iter().map(|file| file.segment).filter(|_| is_skipped);
        self.steps.extend(
            walked.kept.iter().copied().chain(later).filter(is_unsynced).map(Step::SyncSegment),
        );
        active_len
    }

    /// Gives the log its first manifest, or replaces a damaged one in place.
    fn adopt(&mut self, bounds: Bounds) {
        self.steps.extend((!self.survey.is_manifest_damaged).then_some(Step::CreateManifest));
        self.steps.extend([Step::SyncDirectory, Step::Commit(bounds)]);
    }

    fn outcome(&self, mut segments: Vec<u64>, mark: Mark) -> Outcome {
        segments.retain(|segment| *segment != mark.segment);
        segments.push(mark.segment);
        // Without a manifest the files show where the log begins, and nothing shows that the batches are ours.
        let start = self
            .survey
            .records
            .remote
            .as_ref()
            .map_or(u64::MAX, |remote| remote.start)
            .min(segments[0]);
        let adopted =
            Bounds { start, local_start: segments[0], adopted_end: mark.next_offset, mark };
        let bounds = Bounds { mark, ..self.survey.bounds.unwrap_or(adopted) };
        Outcome { segments, bounds, ..Outcome::default() }
    }
}

fn set_aside(file: &Later) -> Step {
    Step::SetAside { segment: file.segment, used: file.searched.used }
}

/// The damage that stays in the log.
fn damage(walked: &Walked) -> Vec<OpenDamage> {
    let Mark { segment, position, next_offset, .. } = walked.end;
    let first = match (walked.stop, walked.why) {
        (Stop::Missing, _) => OpenDamage::MissingSegment { offset: segment },
        (Stop::Unreadable, _) => OpenDamage::Unreadable { segment, position },
        (_, Some(why)) => OpenDamage::Corrupt { segment, position, why },
        (_, None) => OpenDamage::MissingSegment { offset: next_offset },
    };
    let unreadable = |Later { segment, searched }| {
        Some(OpenDamage::Unreadable { segment, position: searched.unreadable? })
    };
    let others = walked.remains().skip(usize::from(walked.stop == Stop::Unreadable));
    [first].into_iter().chain(others.filter_map(unreadable)).collect()
}
