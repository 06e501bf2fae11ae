//! What happens in a round: drawn from the seed, so that a failure names it.

use std::time::Duration;

use corelog_io::sim::Rng;

use crate::setup::Setup;

/// When a life is ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KillPoint {
    /// So long after it began to open the engine: before, in or after recovery and the creation of
    /// topics.
    Opening(Duration),
    /// So long after this number of answers.
    Answer(u64, Duration),
    /// So long after the operator asked for the so many-th change of the catalog.
    Change(u64, Duration),
    /// So long after it was open.
    Running(Duration),
    /// It begins to close after this number of answers; so long after that.
    Closing(u64, Duration),
    /// It closes after this number of answers, and is let.
    Closed(u64),
}

/// Most lives of a round.
pub(super) const MAX_RUNS_PER_ROUND: usize = 6;

/// One life: when it ends, and whether it appends, or opens what others left and does nothing more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PlannedRun {
    pub(super) moment: KillPoint,
    pub(super) only_opens: bool,
    /// `None`: the campaign's shard count, without a journal.
    pub(super) setup: Option<Setup>,
}

/// One round: lives on the same directory, one after the other; then the judge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) lives: Vec<PlannedRun>,
    /// How the judge opens a second time, if it does.
    pub(super) reopen: Option<Setup>,
    /// How the judge opens the engine.
    pub(super) judge: Setup,
}

impl Plan {
    /// The plan of `round` in the directory with this seed.
    pub(super) fn generate(seed: u64, round: u64) -> Plan {
        let mut random = Rng::from_words(&[seed, round]);
        // Opening takes some 20 ms, and ten times as long where the topics are created.
        let opening = Duration::from_millis(if round == 0 { 300 } else { 30 });
        let moment = KillPoint::random(&mut random, opening);
        let mut runs = vec![PlannedRun { moment, only_opens: false, setup: None }];
        while runs.len() < MAX_RUNS_PER_ROUND && random.once_in(3) {
            let only_opens = random.once_in(2);
            let moment = match only_opens {
                true => KillPoint::Opening(random_duration_below(
                    &mut random,
                    Duration::from_millis(25),
                )),
                false => KillPoint::random(&mut random, Duration::from_millis(30)),
            };
            runs.push(PlannedRun { moment, only_opens, setup: None });
        }
        let (reopens, shards) = (random.once_in(4), random.between(1, 3) as usize);
        let reopen = reopens.then_some(Setup::plain(shards + 1));
        Plan { lives: runs, reopen, judge: Setup::plain(shards) }
    }

    /// The same round with a drawn setup for each opening.
    pub(super) fn generate_with_journal(seed: u64, round: u64) -> Plan {
        let (mut plan, mut random) =
            (Plan::generate(seed, round), Rng::from_words(&[seed, round, 1]));
        for run in &mut plan.lives {
            run.setup = Some(Setup::random(&mut random));
            match &mut run.moment {
                // Startup also replays, removes and creates the journals.
                KillPoint::Opening(after) => *after *= 2,
                // Long enough for several laps.
                KillPoint::Answer(acks, _) | KillPoint::Closing(acks, _) => *acks *= 3,
                KillPoint::Change(..) | KillPoint::Running(_) | KillPoint::Closed(_) => {}
            }
        }
        plan.judge = Setup::random(&mut random);
        plan.reopen = plan.reopen.map(|_| Setup::random(&mut random));
        plan
    }
}

fn random_duration_below(random: &mut Rng, end: Duration) -> Duration {
    Duration::from_micros(random.below(end.as_micros() as u64))
}

impl KillPoint {
    /// Any moment; `opening` is about as long as an opening takes.
    fn random(random: &mut Rng, opening: Duration) -> KillPoint {
        let acks = random.between(1, 200);
        match random.below(16) {
            0..=2 => KillPoint::Opening(random_duration_below(random, opening)),
            3..=5 => KillPoint::Answer(acks, Duration::ZERO),
            6..=7 => {
                KillPoint::Answer(acks, random_duration_below(random, Duration::from_millis(2)))
            }
            8..=9 => {
                let nth = random.between(1, 6);
                KillPoint::Change(nth, random_duration_below(random, Duration::from_millis(8)))
            }
            10..=11 => {
                KillPoint::Running(random_duration_below(random, Duration::from_millis(150)))
            }
            // A close takes as long as an opening.
            12..=14 => {
                KillPoint::Closing(acks, random_duration_below(random, Duration::from_millis(15)))
            }
            _ => KillPoint::Closed(acks),
        }
    }
}

impl KillPoint {
    /// A name for the count of what was reached.
    pub(super) fn name(self) -> &'static str {
        match self {
            KillPoint::Opening(_) => "while opening",
            KillPoint::Answer(..) => "after an acknowledgement",
            KillPoint::Change(..) => "during a change",
            KillPoint::Running(_) => "while running",
            KillPoint::Closing(..) => "while closing",
            KillPoint::Closed(_) => "with a clean shutdown",
        }
    }

    /// After how many answers the life closes the engine, if it does.
    pub(super) fn close_after(self) -> Option<u64> {
        match self {
            KillPoint::Closing(acks, _) | KillPoint::Closed(acks) => Some(acks),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_are_reproducible_and_cover_every_kind_of_kill_point() {
        assert_eq!(Plan::generate(7, 3), Plan::generate(7, 3));
        let plans: Vec<Plan> = (0..200).map(|round| Plan::generate(7, round)).collect();
        let runs = || plans.iter().flat_map(|plan| &plan.lives);
        for name in [
            "while opening",
            "after an acknowledgement",
            "during a change",
            "while running",
            "while closing",
            "with a clean shutdown",
        ] {
            assert!(runs().any(|run| run.moment.name() == name), "{name}");
        }
        assert!(runs().any(|run| run.only_opens));
        let has_several_writers =
            |plan: &Plan| plan.lives.iter().filter(|run| !run.only_opens).count() > 1;
        assert!(plans.iter().any(has_several_writers) && !plans.iter().all(has_several_writers));
        assert!(plans.iter().all(|plan| plan.lives.len() <= MAX_RUNS_PER_ROUND));
    }
}
