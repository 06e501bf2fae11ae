//! Fits the size of a default run to the disk's speed and free space.

use std::time::Duration;

use super::Settings;
use super::preset::RoundStep;
use crate::ceiling::{Ceiling, CeilingError, Shape};
use crate::interrupt::Interrupt;
use crate::place::Place;
use crate::run_error::RunError;
use crate::size::format_bytes;

/// The time budget in seconds for all transfers, at raw disk speed. A default run should take about
/// a minute, and the rest of that minute is left for other work.
const DISK_IO_TIME_BUDGET_SECS: f64 = 33.0;
/// The maximum number of times that the run's total size is halved. Halving is coarse, so repeated
/// runs on one disk usually get the same size although the measured speed varies.
const RUN_SIZE_HALVINGS_MAX: u32 = 6;
/// The number of rounds on a disk that is too slow for even a quarter of the default size. Such a
/// disk is often a throttled volume, which is briefly faster after each pause. Many short rounds
/// would mostly measure those bursts, so the run uses a few long rounds.
const SLOW_DISK_ROUNDS: u32 = 3;
/// The trial writes grow in size until one of them takes at least this long.
const TRIAL_WRITE_TIME_MIN: Duration = Duration::from_millis(250);
const TRIAL_WRITE_BYTES: [u64; 4] = [4 << 20, 16 << 20, 64 << 20, 256 << 20];

/// Reduces the total bytes to suit the disk, unless the user chose the run's length. Returns a note
/// if the total was reduced.
pub(crate) fn shrink_run_to_fit_disk(
    settings: &mut Settings,
    work_dir: &Place,
    interrupt: &Interrupt,
) -> Result<Option<String>, RunError> {
    if settings.time_limit.is_none() || !settings.has_step(RoundStep::Append) {
        return Ok(None);
    }
    let kept_rounds = if work_dir.keeps() { u64::from(settings.rounds) } else { 1 };
    let free = work_dir.available()?.saturating_sub(settings.fixed_overhead_bytes(kept_rounds));
    let usable_bytes = settings.data_bytes_that_fit(free);
    if free < 2 * TRIAL_WRITE_BYTES[0] {
        // Too little space for a trial. The run itself will report how much space it needs.
        return Ok(None);
    }
    let baseline = Ceiling::new(work_dir.ceiling_dir()?, interrupt.clone());
    let bytes_per_s = match measure_write_bytes_per_s(&baseline, free / 2).map_err(RunError::from) {
        Err(error) if error.is_interrupt() => return Ok(None),
        speed => speed?,
    };
    // The trial file's space counts as free only once the file system has committed its removal.
    work_dir.settle()?;
    let preset = settings.total_bytes;
    (settings.total_bytes, settings.rounds) =
        choose_total_bytes_and_rounds(settings, bytes_per_s, usable_bytes, kept_rounds);
    Ok((settings.total_bytes < preset).then(|| {
        format!(
            "The run was reduced from {} to {} to fit this disk (about {:.0} MB/s, {} free). \
             Set --total to choose the size.",
            format_bytes(preset),
            format_bytes(settings.total_bytes),
            bytes_per_s / 1e6,
            format_bytes(free),
        )
    }))
}

/// Estimates the disk's write speed in bytes per second, with trial writes of at most `bytes_max`.
fn measure_write_bytes_per_s(baseline: &Ceiling, bytes_max: u64) -> Result<f64, CeilingError> {
    let shape = Shape { block: 1 << 20, depth: 4, rings: 1 };
    let mut speed = 0.0;
    for bytes in TRIAL_WRITE_BYTES.into_iter().filter(|bytes| *bytes <= bytes_max) {
        let trial = baseline.write_durably(bytes, shape)?;
        speed = trial.bytes as f64 / trial.elapsed.as_secs_f64();
        if trial.elapsed >= TRIAL_WRITE_TIME_MIN {
            break;
        }
    }
    baseline.remove_files(shape.rings)?;
    Ok(speed)
}

/// Returns the total bytes and the number of rounds that suit the disk's speed and free space.
fn choose_total_bytes_and_rounds(
    settings: &Settings,
    bytes_per_s: f64,
    usable_bytes: u64,
    kept_rounds: u64,
) -> (u64, u32) {
    let has_backlog = settings.catch_up_consumers > 0;
    // The number of times that each step transfers the data, counting both the engine and the
    // baselines.
    let passes = settings.steps.iter().map(|step| match step {
        RoundStep::Append if has_backlog => 8.0,
        RoundStep::Append | RoundStep::Poll => 3.0,
        RoundStep::Verify | RoundStep::Startup => 2.0,
        RoundStep::DurableSingleProducer
        | RoundStep::DurableSharedPartition
        | RoundStep::DurableSeparatePartitions => 0.0,
    });
    let by_time = (bytes_per_s * DISK_IO_TIME_BUDGET_SECS / passes.sum::<f64>()) as u64;
    let rounds =
        if by_time < settings.total_bytes / 4 { SLOW_DISK_ROUNDS } else { settings.rounds };
    let logs = 1 + u64::from(has_backlog) + u64::from(settings.has_step(RoundStep::Startup));
    let copies = (kept_rounds.min(rounds.into()) + 1) * logs + 1;
    let by_space = (usable_bytes / copies).saturating_mul(rounds.into());
    let fits = |halvings: &u32| settings.total_bytes >> halvings <= by_time.min(by_space);
    (
        settings.total_bytes
            >> (0..RUN_SIZE_HALVINGS_MAX).find(fits).unwrap_or(RUN_SIZE_HALVINGS_MAX),
        rounds,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::place::tests::test_dir;

    #[test]
    fn a_slow_or_small_disk_gets_a_smaller_run() {
        let settings = Settings { total_bytes: 4_500_000_000, rounds: 9, ..Settings::for_tests() };
        let mb = |speed, usable_bytes, kept| {
            let (bytes, rounds) =
                choose_total_bytes_and_rounds(&settings, speed, usable_bytes, kept);
            (bytes / 1_000_000, rounds)
        };
        assert_eq!(mb(3e9, 1 << 40, 1), (4500, 9));
        assert_eq!(mb(131e6, 1 << 40, 1), (562, 3));
        assert_eq!(mb(3e9, 1 << 30, 1), (2250, 9));
        assert_eq!(mb(3e9, 1 << 30, 9), (562, 9));
        assert_eq!(mb(1.0, 1, 1), (70, 3));
    }

    #[test]
    fn a_run_is_shrunk_to_fit_the_disk_only_if_the_user_did_not_choose_its_size() {
        let work_dir = test_dir("fit");
        for (time_limit, expected) in [(None, 1 << 60), (Some(Duration::MAX), 1 << 54)] {
            let mut settings =
                Settings { total_bytes: 1 << 60, time_limit, ..Settings::for_tests() };
            let note =
                shrink_run_to_fit_disk(&mut settings, &work_dir, &Interrupt::default()).unwrap();
            assert_eq!((settings.total_bytes, note.is_some()), (expected, time_limit.is_some()));
        }
    }
}
