//! Fits the rounds of a default run to the disk's speed and free space.

use std::time::Duration;

use corelog::machine::Resources;
use corelog_cli::units::HumanBytes;

use super::Settings;
use super::preset::RoundStep;
use crate::interrupt::Interrupt;
use crate::machine::Mount;
use crate::raw_io::{Measured, RawIo, RawIoError, Shape};
use crate::run_error::RunError;
use crate::work_dir::WorkDir;

/// The time budget in seconds for the transfers of the required rounds, at raw disk speed. A
/// default run should take about a minute, and the rest of that minute is left for other work.
const DISK_IO_TIME_BUDGET_SECS: f64 = 44.0;
/// The maximum number of times that a round's size is halved. Halving is coarse, so repeated runs
/// on one disk usually get the same size although the measured speed varies.
const ROUND_SIZE_HALVINGS_MAX: u32 = 8;
/// The trial writes grow in size until one of them takes at least this long.
const TRIAL_WRITE_TIME_MIN: Duration = Duration::from_millis(250);
const TRIAL_WRITE_BYTES: [u64; 4] = [4 << 20, 16 << 20, 64 << 20, 256 << 20];
/// A smaller trial is not read back, because the cache of a hard disk could serve the whole read.
const TRIAL_READ_BYTES_MIN: u64 = 256 << 20;
/// On a file system in RAM, the files may take one part in this many of the memory.
const MEMORY_PARTS_PER_FILE_PART: u64 = 4;

/// A disk's sequential speed in bytes per second. Writes include their sync.
#[derive(Debug, Clone, Copy, Default)]
struct DiskSpeed {
    write: f64,
    read: f64,
}

/// Reduces the size of a round to suit the disk, unless the user chose the run's length. Returns a
/// note if it was reduced.
pub(crate) fn shrink_run_to_fit_disk(
    settings: &mut Settings,
    work_dir: &WorkDir,
    interrupt: &Interrupt,
) -> Result<Option<String>, RunError> {
    if settings.time_limit.is_none() || !settings.has_step(RoundStep::Append) {
        return Ok(None);
    }
    let kept_rounds = if work_dir.keeps() { u64::from(settings.rounds) } else { 1 };
    let free =
        space_for_files(work_dir)?.saturating_sub(settings.fixed_overhead_bytes(kept_rounds));
    if free < 2 * TRIAL_WRITE_BYTES[0] {
        // Too little space for a trial. The run itself will report how much space it needs.
        return Ok(None);
    }
    let baseline = RawIo::new(work_dir.raw_io_dir()?, interrupt.clone());
    let speed = match measure_speed(&baseline, free / 2).map_err(RunError::from) {
        Err(error) if error.is_interrupt() => return Ok(None),
        speed => speed?,
    };
    // The trial file's space counts as free only once the file system has committed its removal.
    work_dir.settle()?;
    let preset = settings.round_bytes();
    let fitted =
        choose_round_bytes(settings, speed, settings.data_bytes_that_fit(free), kept_rounds);
    if fitted == preset {
        return Ok(None);
    }
    settings.total_bytes = fitted * u64::from(settings.rounds);
    Ok(Some(format!(
        "A round was reduced from {} to {} to fit this disk (about {:.0} MB/s, {} free). Set \
         --total and --rounds to choose the size.",
        HumanBytes(preset),
        HumanBytes(fitted),
        speed.write / 1e6,
        HumanBytes(free),
    )))
}

/// Returns the space that the run may fill. A file system in RAM can offer more than the machine or
/// the container has.
fn space_for_files(work_dir: &WorkDir) -> Result<u64, RunError> {
    let free = work_dir.available()?;
    Ok(match Mount::find_for_dir(work_dir.path()).and_then(|mount| mount.ram_backed_warning()) {
        Some(_) => free.min(Resources::detect().memory_bytes as u64 / MEMORY_PARTS_PER_FILE_PART),
        None => free,
    })
}

/// Estimates the disk's speed, with trial files of at most `bytes_max`.
fn measure_speed(baseline: &RawIo, bytes_max: u64) -> Result<DiskSpeed, RawIoError> {
    let shape = Shape { block: 1 << 20, depth: 4, rings: 1 };
    let bytes_per_s = |trial: Measured| trial.bytes as f64 / trial.elapsed.as_secs_f64();
    let mut speed = DiskSpeed::default();
    for bytes in TRIAL_WRITE_BYTES.into_iter().filter(|bytes| *bytes <= bytes_max) {
        let write = baseline.write_durably(bytes, shape)?;
        let read =
            if bytes < TRIAL_READ_BYTES_MIN { write } else { baseline.read_once(bytes, shape)? };
        speed = DiskSpeed { write: bytes_per_s(write), read: bytes_per_s(read) };
        if write.elapsed >= TRIAL_WRITE_TIME_MIN {
            break;
        }
    }
    baseline.remove_files(shape.rings)?;
    Ok(speed)
}

/// Returns the largest size of a round that suits the disk's speed and free space.
fn choose_round_bytes(
    settings: &Settings,
    speed: DiskSpeed,
    usable_bytes: u64,
    kept_rounds: u64,
) -> u64 {
    let has_backlog = settings.catch_up_consumers > 0;
    let seconds_per_byte = settings.steps.iter().map(|step| {
        // The number of times that the engine and the baselines write and read a round's data.
        let (writes, reads) = match step {
            RoundStep::Append if has_backlog => (5.0, 3.0),
            RoundStep::Append if settings.preset.has_multiple_runs() => (3.0, 0.0),
            RoundStep::Append => (4.0, 0.0),
            RoundStep::Poll => (0.0, 3.0),
            RoundStep::Verify => (0.0, 2.0),
            RoundStep::Startup => (0.5, 1.5),
            RoundStep::DurableSingleProducer
            | RoundStep::DurableSharedPartition
            | RoundStep::DurableSeparatePartitions => (0.0, 0.0),
        };
        writes / speed.write + reads / speed.read
    });
    let seconds_per_round = DISK_IO_TIME_BUDGET_SECS / f64::from(settings.required_rounds());
    let by_time = (seconds_per_round / seconds_per_byte.sum::<f64>()) as u64;
    let logs = 1 + u64::from(has_backlog) + u64::from(settings.has_step(RoundStep::Startup));
    let by_space = usable_bytes / ((kept_rounds + 1) * logs + 1);
    let preset = settings.round_bytes();
    let fits = |halvings: &u32| preset >> halvings <= by_time.min(by_space);
    preset >> (0..ROUND_SIZE_HALVINGS_MAX).find(fits).unwrap_or(ROUND_SIZE_HALVINGS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work_dir::tests::test_dir;

    #[test]
    fn a_slow_or_small_disk_gets_smaller_rounds() {
        let settings = Settings {
            total_bytes: 12_000_000_000,
            rounds: 6,
            optional_rounds: 3,
            ..Settings::for_tests()
        };
        let mb = |write, read, usable_bytes, kept| {
            choose_round_bytes(&settings, DiskSpeed { write, read }, usable_bytes, kept) / 1_000_000
        };
        assert_eq!(mb(1e9, 1e9, 1 << 40, 1), 2000);
        assert_eq!(mb(700e6, 3e9, 1 << 40, 1), 2000);
        assert_eq!(mb(700e6, 700e6, 1 << 40, 1), 1000);
        assert_eq!(mb(131e6, 131e6, 1 << 40, 1), 250);
        assert_eq!(mb(3e9, 3e9, 1 << 30, 1), 250);
        assert_eq!(mb(3e9, 3e9, 1 << 30, 6), 125);
        assert_eq!(mb(1.0, 1.0, 1, 1), 7);
    }

    #[test]
    fn a_run_is_shrunk_to_fit_the_disk_only_if_the_user_did_not_choose_its_size() {
        let work_dir = test_dir("fit");
        for (time_limit, expected) in [(None, 3 << 60), (Some(Duration::MAX), 3 << 52)] {
            let mut settings =
                Settings { total_bytes: 3 << 60, time_limit, ..Settings::for_tests() };
            let note =
                shrink_run_to_fit_disk(&mut settings, &work_dir, &Interrupt::default()).unwrap();
            assert_eq!((settings.total_bytes, note.is_some()), (expected, time_limit.is_some()));
        }
    }
}
