//! Runs fault cases in rounds. A round damages a copy of the data directory and checks the engine
//! on it. Cases that damage different partitions share a round. A case that damages a top-level
//! file (the catalog, clock or lock file) has a round to itself.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use corelog::Engine;
use corelog::error::OpenError;
use corelog::internal::CloseError;
use corelog_format::JOURNAL_DIR;
use corelog_io::sim::Rng;

use crate::campaign::exit_if_hung;
use crate::setup::{JournalStats, Setup};
use crate::stored_names;

use super::case::FaultCase;
use super::checker::{self, PartitionChecker, PartitionOpenResult};
use super::corruption::{self, TOP_LEVEL_FILES};
use super::dump_tool::{DumpVerdict, verify_with_dump_tool};
use super::expected_damage::ExpectedDamage;
use super::file_fault;
use super::journal_fault::{self, ACCEPT_LOSS_MARKER_DIR};
use super::reference_dir::ReferenceDir;
use super::working_copy::WorkingCopy;

/// A round takes about 200 ms. After this long it is considered hung.
const ROUND_TIMEOUT: Duration = Duration::from_secs(60);
/// The kind of fault in random rounds rotates with this period. The last round of each rotation
/// damages a top-level file (the catalog, clock or lock file).
const ROUNDS_PER_CYCLE_OF_FAULT_KINDS: u64 = 5;
/// This many rounds of each rotation damage a journal, if the reference directory has any.
const JOURNAL_FAULT_ROUNDS_PER_CYCLE: u64 = 3;
/// How many times in a row the engine opens each damaged data directory.
const ENGINE_STARTS_PER_ROUND: u32 = 2;

/// Injects faults into copies of a reference directory, and checks how the engine handles them.
pub struct Campaign<'a> {
    undamaged_dir: &'a ReferenceDir,
    working_copy: WorkingCopy,
    rng: Rng,
    summary: CampaignStats,
    failures: Vec<CaseFailure>,
    max_failures: usize,
}

/// The statistics of a campaign.
#[derive(Debug, Clone, Copy, Default)]
pub struct CampaignStats {
    /// The number of cases checked.
    pub cases: u64,
    /// The number of engine startups.
    pub startups: u64,
    /// The number of startups that failed. This is allowed if the catalog, clock or lock file is
    /// damaged and the error names it.
    pub failed_startups: u64,
    /// The journal use of the process that wrote the reference directory, plus the batches replayed
    /// by this campaign's startups.
    pub journal: JournalStats,
    /// The number of cases that damaged a journal.
    pub journal_cases: u64,
    /// The number of journal cases in which lost batches were reported as corrupt.
    pub cases_with_journal_gap: u64,
    /// The number of journal cases in which partitions were read-only until the loss was accepted.
    pub cases_with_read_only_partitions: u64,
}

/// A failed case.
#[derive(Debug, derive_more::Display)]
#[display("{reason}\n  replay with: --case \"{case}\"")]
pub struct CaseFailure {
    /// The `--case` argument that reproduces the failure. It omits cases of the same round that
    /// damaged only other partitions.
    pub case: String,
    /// A description of the failure.
    pub reason: String,
}

impl<'a> Campaign<'a> {
    /// Creates a campaign that damages a copy of `reference` in `scratch`. It generates cases from
    /// `seed`, and stops after `max_failures` failures.
    ///
    /// # Errors
    /// The reference directory cannot be listed.
    pub fn new(
        reference: &'a ReferenceDir,
        scratch: PathBuf,
        seed: u64,
        max_failures: usize,
    ) -> io::Result<Campaign<'a>> {
        install_panic_counter();
        Ok(Campaign {
            undamaged_dir: reference,
            working_copy: WorkingCopy::new(&reference.dir, scratch)?,
            rng: Rng::new(seed),
            summary: CampaignStats { journal: reference.journal_stats, ..CampaignStats::default() },
            failures: Vec::new(),
            max_failures,
        })
    }

    /// Returns the statistics so far.
    pub fn summary(&self) -> CampaignStats {
        self.summary
    }

    /// Returns the failures so far.
    pub fn failures(&self) -> &[CaseFailure] {
        &self.failures
    }

    /// Runs `rounds` rounds of random cases, or fewer if the time `until` is reached.
    ///
    /// # Errors
    /// The reference directory cannot be read.
    pub fn run_random_cases(&mut self, rounds: u64, until: Option<Instant>) -> io::Result<()> {
        for round in 0..rounds {
            if self.has_reached_failure_limit()
                || until.is_some_and(|until| Instant::now() >= until)
            {
                break;
            }
            if !self.undamaged_dir.journals.is_empty()
                && round % ROUNDS_PER_CYCLE_OF_FAULT_KINDS < JOURNAL_FAULT_ROUNDS_PER_CYCLE
            {
                let nth = self.summary.journal_cases;
                let case = journal_fault::random_case(self.undamaged_dir, &mut self.rng, nth);
                self.run_case(case);
                continue;
            }
            let mut cases = Vec::new();
            let targets_engine_files =
                round % ROUNDS_PER_CYCLE_OF_FAULT_KINDS == ROUNDS_PER_CYCLE_OF_FAULT_KINDS - 1;
            for _ in
                0..if targets_engine_files { 1 } else { 3 * self.undamaged_dir.partitions.len() }
            {
                let reference = self.undamaged_dir;
                let rng = &mut self.rng;
                cases.push(match (targets_engine_files, rng.below(4)) {
                    (_, 0) => file_fault::random_case(reference, rng, targets_engine_files),
                    (true, _) => corruption::random_top_level_file_case(reference, rng)?,
                    (false, _) => corruption::random_case(reference, rng)?,
                });
            }
            // A case is dropped if an earlier case of this round damages the same partition.
            self.run_round_and_return_remaining_cases(cases);
        }
        Ok(())
    }

    /// Runs all cases: see `corruption::all_cases` and `file_fault::all_cases`. `progress` is
    /// called after each round with the number of remaining cases.
    ///
    /// # Errors
    /// The reference directory cannot be read.
    pub fn run_all_cases(
        &mut self,
        mut progress: impl FnMut(CampaignStats, usize),
    ) -> io::Result<()> {
        let reference = self.undamaged_dir;
        let rng = &mut self.rng;
        let mut cases = file_fault::all_cases(reference, rng, false);
        cases.extend(file_fault::all_cases(reference, rng, true));
        cases.extend(journal_fault::all_cases(reference, rng));
        cases.extend(corruption::all_top_level_file_cases(reference, rng)?);
        cases.extend(corruption::all_cases(reference)?);
        while !cases.is_empty() && !self.has_reached_failure_limit() {
            cases = self.run_round_and_return_remaining_cases(cases);
            progress(self.summary, cases.len());
        }
        Ok(())
    }

    /// Runs a single case, which must [apply to](FaultCase::applies_to) the reference directory.
    pub fn run_case(&mut self, case: FaultCase) {
        self.run_round_and_return_remaining_cases(vec![case]);
    }

    fn has_reached_failure_limit(&self) -> bool {
        self.failures.len() >= self.max_failures
    }

    /// Runs one round with the first case and all others that can share the round. Returns the
    /// remaining cases.
    fn run_round_and_return_remaining_cases(&mut self, cases: Vec<FaultCase>) -> Vec<FaultCase> {
        let mut round: Vec<(FaultCase, Vec<(usize, ExpectedDamage)>)> = Vec::new();
        let mut rest = Vec::new();
        let mut engine_file_case = None;
        let mut taken = vec![false; self.undamaged_dir.partitions.len()];
        for case in cases {
            if engine_file_case.is_some() || taken.iter().all(|taken| *taken) {
                rest.push(case);
                continue;
            }
            match case.expected_damage_by_partition(self.undamaged_dir) {
                None if round.is_empty() => engine_file_case = Some(case),
                Some(all) if all.iter().all(|(number, _)| !taken[*number]) => {
                    all.iter().for_each(|(number, _)| taken[*number] = true);
                    round.push((case, all));
                }
                _ => rest.push(case),
            }
        }
        self.summary.cases += (round.len() + usize::from(engine_file_case.is_some())) as u64;
        let names: Vec<String> = engine_file_case
            .iter()
            .chain(round.iter().map(|(case, _)| case))
            .map(FaultCase::to_string)
            .collect();
        let hangs = format!("one of these cases hangs:\n{}", names.join("\n"));
        let run = || self.run_round(&round, engine_file_case.as_ref());
        let result = exit_if_hung(ROUND_TIMEOUT, hangs, run);
        self.failures.extend(result.err());
        rest
    }

    fn run_round(
        &mut self,
        round: &[(FaultCase, Vec<(usize, ExpectedDamage)>)],
        engine_file_case: Option<&FaultCase>,
    ) -> Result<(), CaseFailure> {
        self.working_copy.restore().map_err(|error| harness_failure("restore", &error))?;
        TOP_LEVEL_FILES.iter().for_each(|file| self.working_copy.mark_dirty(file.as_ref()));
        for case in round.iter().map(|(case, _)| case).chain(engine_file_case) {
            case.affected_paths(self.undamaged_dir)
                .iter()
                .for_each(|path| self.working_copy.mark_dirty(path));
            let applied = case.apply(self.undamaged_dir, self.working_copy.dir());
            applied.map_err(|error| harness_failure(&case.to_string(), &error))?;
        }
        // A journal fault counts as affecting every partition, so it never shares a round with
        // another case.
        let journal_damage = round.first().and_then(|(case, _)| case.as_journal_fault());
        self.summary.journal_cases += u64::from(journal_damage.is_some());
        // Maps each partition to the case that damaged it, to attribute failures.
        let mut case_by_partition: BTreeMap<usize, (String, &ExpectedDamage)> = BTreeMap::new();
        for (case, expects) in round {
            for (number, expect) in expects {
                case_by_partition.insert(*number, (case.to_string(), expect));
            }
        }
        let untouched = ExpectedDamage::default();
        let all: Vec<String> = round.iter().map(|(case, _)| case.to_string()).collect();
        let all_case_names = engine_file_case.map_or(all.join(", "), FaultCase::to_string);
        let mut checkers: Vec<(String, PartitionChecker<'_>)> = Vec::new();
        for (number, partition) in self.undamaged_dir.partitions.iter().enumerate() {
            let (case, expect) = match case_by_partition.remove(&number) {
                Some((case, expect)) => (case, expect),
                None => (all_case_names.clone(), &untouched),
            };
            let verdict = match journal_damage {
                // A journal fault leaves the partition's own files intact, so checking them with
                // `corelog-dump` says nothing about what the engine will serve.
                Some(_) => DumpVerdict::Inconclusive,
                None => verify_with_dump_tool(self.working_copy.dir(), partition),
            };
            checkers.push((case, PartitionChecker::new(partition, expect, verdict)));
        }
        // Seed the setups from the cases' names alone, so that a replay opens the engine in the
        // same ways.
        let mut setups =
            Rng::from_words(&all_case_names.bytes().map(u64::from).collect::<Vec<_>>());
        let has_journals = !self.undamaged_dir.journals.is_empty();
        let mut setup = || match (has_journals, journal_damage) {
            (false, _) => Setup::without_journal(1),
            // Checking damage to a partition's files needs the startup's report, so do not open
            // lazily.
            (true, None) => Setup::random(&mut setups).with_eager_opening(),
            (true, Some(_)) => Setup::random(&mut setups),
        };
        for _ in 0..ENGINE_STARTS_PER_ROUND {
            if !self.open_and_verify(&mut checkers, setup(), engine_file_case, &all_case_names)? {
                break;
            }
        }
        let Some(fault) = journal_damage else { return Ok(()) };
        let expects = || round.iter().flat_map(|(_, all)| all).map(|(_, expect)| expect);
        self.summary.cases_with_journal_gap +=
            u64::from(expects().any(|expect| expect.must_report_lost_journal_batches));
        if expects().any(|expect| expect.must_be_read_only) {
            self.summary.cases_with_read_only_partitions += 1;
            let accept = self.working_copy.dir().join(JOURNAL_DIR).join(ACCEPT_LOSS_MARKER_DIR);
            std::fs::create_dir(accept)
                .map_err(|error| harness_failure(&all_case_names, &error))?;
            checkers.iter_mut().for_each(|(_, checker)| checker.mark_journal_loss_accepted());
            self.open_and_verify(&mut checkers, setup(), engine_file_case, &all_case_names)?;
        }
        let remains = fault.check_quarantine_and_accept_loss_marker_removal(
            self.undamaged_dir,
            self.working_copy.dir(),
        );
        remains.map_err(|reason| CaseFailure { case: all_case_names, reason })
    }

    /// Opens the engine, checks all partitions and closes it. Returns `false` if the engine refused
    /// to open for a valid reason.
    fn open_and_verify(
        &mut self,
        checkers: &mut [(String, PartitionChecker<'_>)],
        setup: Setup,
        engine_file_case: Option<&FaultCase>,
        all_case_names: &str,
    ) -> Result<bool, CaseFailure> {
        let failed = |case: &str, why: String| CaseFailure {
            case: case.to_owned(),
            reason: format!("{why}\n  opened with {setup:?}"),
        };
        let panics = ENGINE_PANIC_COUNT.load(Ordering::SeqCst);
        let planted = stored_names::unknown_paths(self.working_copy.dir())
            .map_err(|error| harness_failure(all_case_names, &error))?;
        self.summary.startups += 1;
        let engine = match setup
            .apply(checker::single_shard_engine_builder(self.working_copy.dir()))
            .open()
        {
            Ok(engine) => engine,
            Err(error) => {
                self.summary.failed_startups += 1;
                let is_named = engine_file_case.is_some() && error_names_top_level_file(&error);
                let why = || failed(all_case_names, format!("the engine did not open: {error}"));
                return if is_named { Ok(false) } else { Err(why()) };
            }
        };
        let client = engine.client();
        self.summary.journal += JournalStats::at_startup(&engine);
        for (case, checker) in &mut *checkers {
            let partition_open_result = if setup.lazy {
                PartitionOpenResult::DeferredUntilFirstUse
            } else {
                open_result(&engine, checker)
            };
            let result = checker.check_after_startup(
                &client,
                self.working_copy.dir(),
                &partition_open_result,
                &mut self.rng,
            );
            result.map_err(|why| failed(case, format!("{}: {why}", checker.id())))?;
        }
        // Closing returns an error that lists the poisoned partitions. A partition may be poisoned
        // only if its journal lost data and the operator has not accepted that loss.
        let must_be_read_only =
            |id| checkers.iter().any(|(_, one)| one.id() == id && one.must_be_read_only());
        match engine.close_blocking() {
            Ok(()) => {}
            Err(CloseError::Incomplete { partitions, shards, .. })
                if shards.is_empty() && partitions.iter().all(|(id, _)| must_be_read_only(*id)) => {
            }
            Err(error) => return Err(failed(all_case_names, format!("the close: {error}"))),
        }
        stored_names::check(self.working_copy.dir(), &planted)
            .map_err(|why| failed(all_case_names, why))?;
        match ENGINE_PANIC_COUNT.load(Ordering::SeqCst) - panics {
            0 => Ok(true),
            _ => {
                Err(failed(all_case_names, "a thread of the engine panicked, see above".to_owned()))
            }
        }
    }
}

fn open_result<'e>(engine: &'e Engine, checker: &PartitionChecker<'_>) -> PartitionOpenResult<'e> {
    let found = engine.opened().not_clean.iter().find(|(id, _)| *id == checker.id());
    match found {
        None => PartitionOpenResult::Clean,
        Some((_, Ok(report))) => PartitionOpenResult::NotClean(report),
        Some((_, Err(error))) => PartitionOpenResult::Failed(error),
    }
}

/// Whether the error message names the catalog, clock or lock file, so that an operator can find
/// the damage.
fn error_names_top_level_file(error: &OpenError) -> bool {
    let text = error.to_string();
    TOP_LEVEL_FILES.iter().any(|file| text.contains(file))
}

/// Returns the failure for an I/O error in the harness itself.
fn harness_failure(case: &str, error: &io::Error) -> CaseFailure {
    CaseFailure { case: case.to_owned(), reason: format!("test harness failed: {error}") }
}

/// The number of panics on the engine's threads. The catalog's thread is excluded, because it
/// catches the panics of its database.
static ENGINE_PANIC_COUNT: AtomicU64 = AtomicU64::new(0);

/// Installs a panic hook that counts the engine's panics.
fn install_panic_counter() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let name = thread::current().name().map(str::to_owned).unwrap_or_default();
            if name == "corelog-catalog" {
                return;
            }
            if name.starts_with("corelog") {
                ENGINE_PANIC_COUNT.fetch_add(1, Ordering::SeqCst);
            }
            before(panic);
        }));
    });
}
