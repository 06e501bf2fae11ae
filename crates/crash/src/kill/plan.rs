//! The plan of a round. It is generated from the seed, so a failure can be replayed.

use std::time::Duration;

use corelog_io::sim::Rng;

use crate::setup::Setup;

/// When a run is killed, or shuts down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KillPoint {
    /// This long after the engine starts opening: before, during or after recovery and topic
    /// creation.
    Opening(Duration),
    /// This long after the given number of acknowledgements.
    AfterAcks(u64, Duration),
    /// This long after the operator requests the nth catalog change.
    DuringChange(u64, Duration),
    /// This long after the engine has opened.
    Running(Duration),
    /// The writer starts to shut down after the given number of acknowledgements, and is killed
    /// this long after that.
    Closing(u64, Duration),
    /// The writer shuts down after the given number of acknowledgements, and is not killed.
    CleanShutdown(u64),
}

pub(super) const MAX_RUNS_PER_ROUND: usize = 6;

/// The plan for one run of the writer: when it ends, and whether it runs the workload or only
/// recovers the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PlannedRun {
    pub(super) kill_point: KillPoint,
    pub(super) only_opens: bool,
    /// `None` means the campaign's shard count, without a journal.
    pub(super) setup: Option<Setup>,
}

/// The plan of one round: consecutive runs of the writer on the same directory, followed by a
/// check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RoundPlan {
    pub(super) runs: Vec<PlannedRun>,
    /// How the checker opens the engine a second time, if it does.
    pub(super) reopen_setup: Option<Setup>,
    /// How the checker opens the engine.
    pub(super) checker_setup: Setup,
}

impl RoundPlan {
    /// Generates the plan of `round` for the directory with this seed.
    pub(super) fn generate(seed: u64, round: u64) -> RoundPlan {
        let mut random = Rng::from_words(&[seed, round]);
        // Startup takes about 20 ms, and ten times as long if it creates the topics.
        let startup_duration = Duration::from_millis(if round == 0 { 300 } else { 30 });
        let kill_point = KillPoint::random(&mut random, startup_duration);
        let mut runs = vec![PlannedRun { kill_point, only_opens: false, setup: None }];
        while runs.len() < MAX_RUNS_PER_ROUND && random.once_in(3) {
            let only_opens = random.once_in(2);
            let kill_point = match only_opens {
                true => KillPoint::Opening(random_duration_below(
                    &mut random,
                    Duration::from_millis(25),
                )),
                false => KillPoint::random(&mut random, Duration::from_millis(30)),
            };
            runs.push(PlannedRun { kill_point, only_opens, setup: None });
        }
        let reopens = random.once_in(4);
        let shards = random.between(1, 3) as usize;
        let reopen_setup = reopens.then_some(Setup::without_journal(shards + 1));
        RoundPlan { runs, reopen_setup, checker_setup: Setup::without_journal(shards) }
    }

    /// Like [`RoundPlan::generate`], but with a random setup, usually with journals, for each
    /// startup.
    pub(super) fn generate_with_journal(seed: u64, round: u64) -> RoundPlan {
        let mut plan = RoundPlan::generate(seed, round);
        let mut random = Rng::from_words(&[seed, round, 1]);
        for run in &mut plan.runs {
            run.setup = Some(Setup::random(&mut random));
            match &mut run.kill_point {
                // Startup takes longer, because it also replays, removes and creates the journals.
                KillPoint::Opening(after) => *after *= 2,
                // Run long enough for the journals to wrap around several times.
                KillPoint::AfterAcks(acks, _) | KillPoint::Closing(acks, _) => *acks *= 3,
                KillPoint::DuringChange(..)
                | KillPoint::Running(_)
                | KillPoint::CleanShutdown(_) => {}
            }
        }
        plan.checker_setup = Setup::random(&mut random);
        plan.reopen_setup = plan.reopen_setup.map(|_| Setup::random(&mut random));
        plan
    }
}

fn random_duration_below(random: &mut Rng, end: Duration) -> Duration {
    Duration::from_micros(random.below(end.as_micros() as u64))
}

impl KillPoint {
    /// Picks a random kill point. `startup_duration` is an estimate.
    fn random(random: &mut Rng, startup_duration: Duration) -> KillPoint {
        let acks = random.between(1, 200);
        match random.below(16) {
            0..=2 => KillPoint::Opening(random_duration_below(random, startup_duration)),
            3..=5 => KillPoint::AfterAcks(acks, Duration::ZERO),
            6..=7 => {
                KillPoint::AfterAcks(acks, random_duration_below(random, Duration::from_millis(2)))
            }
            8..=9 => {
                let nth = random.between(1, 6);
                KillPoint::DuringChange(
                    nth,
                    random_duration_below(random, Duration::from_millis(8)),
                )
            }
            10..=11 => {
                KillPoint::Running(random_duration_below(random, Duration::from_millis(150)))
            }
            // A shutdown takes about as long as a startup.
            12..=14 => {
                KillPoint::Closing(acks, random_duration_below(random, Duration::from_millis(15)))
            }
            _ => KillPoint::CleanShutdown(acks),
        }
    }
}

impl KillPoint {
    /// Returns the label under which the summary counts this kind of kill point.
    pub(super) fn name(self) -> &'static str {
        match self {
            KillPoint::Opening(_) => "while opening",
            KillPoint::AfterAcks(..) => "after an acknowledgement",
            KillPoint::DuringChange(..) => "during a change",
            KillPoint::Running(_) => "while running",
            KillPoint::Closing(..) => "while closing",
            KillPoint::CleanShutdown(_) => "with a clean shutdown",
        }
    }

    /// Returns the number of acknowledgements after which the writer shuts down, if it does.
    pub(super) fn acks_before_shutdown(self) -> Option<u64> {
        match self {
            KillPoint::Closing(acks, _) | KillPoint::CleanShutdown(acks) => Some(acks),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_are_reproducible_and_cover_every_kind_of_kill_point() {
        assert_eq!(RoundPlan::generate(7, 3), RoundPlan::generate(7, 3));
        let plans: Vec<RoundPlan> = (0..200).map(|round| RoundPlan::generate(7, round)).collect();
        let runs = || plans.iter().flat_map(|plan| &plan.runs);
        for name in [
            "while opening",
            "after an acknowledgement",
            "during a change",
            "while running",
            "while closing",
            "with a clean shutdown",
        ] {
            assert!(runs().any(|run| run.kill_point.name() == name), "{name}");
        }
        assert!(runs().any(|run| run.only_opens));
        let has_several_writers =
            |plan: &RoundPlan| plan.runs.iter().filter(|run| !run.only_opens).count() > 1;
        assert!(plans.iter().any(has_several_writers) && !plans.iter().all(has_several_writers));
        assert!(plans.iter().all(|plan| plan.runs.len() <= MAX_RUNS_PER_ROUND));
    }
}
