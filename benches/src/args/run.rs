//! The flags of `run`: a workload preset, and overrides for its settings.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::Args;
use corelog::machine::{Resources, Runtime};
use corelog_cli::units::HumanBytes;
use corelog_format::{BATCH_HEADER_LEN, FRAME_HEADER_LEN};

use super::journal::JournalArgs;
use super::topic_storage::TopicStorageArgs;
use super::units::{DurationArg, RangeArg};
use super::{BlockSize, OutputArgs, Percentiles, WorkDirArgs};
use crate::content::Sizes;
use crate::engine_adapter::Ack;
use crate::raw_io::Shape;
use crate::report::Detail;
use crate::run::preset::{Preset, RoundStep};
use crate::run::{Rate, Settings};
use crate::size::Size;

#[derive(Debug, Clone, Args)]
pub(crate) struct RunArgs {
    /// Workload preset; flags override its settings
    #[arg(value_enum, default_value_t, value_name = "PRESET")]
    pub(crate) preset: Preset,

    #[command(flatten)]
    pub(crate) work_dir: WorkDirArgs,

    #[command(flatten)]
    pub(crate) output: OutputArgs,

    /// Also print the setup, all baselines and resource usage
    #[arg(short, long, help_heading = "Results")]
    pub(crate) verbose: bool,

    /// Latency percentiles in the text report, ascending, from 0 to below 100; the maximum is
    /// always shown; implies --verbose [default: 50,99,99.9]
    #[arg(long, value_name = "P,P,..", help_heading = "Results")]
    pub(crate) percentiles: Option<Percentiles>,

    /// After each round, drop the page cache and verify every byte and checksum in the files,
    /// without the engine
    #[arg(long)]
    pub(crate) verify: bool,

    /// Engine runtime
    #[arg(long, value_name = "NAME", default_value_t = Runtime::best_available(),
          value_parser = super::runtime_parser())]
    pub(crate) runtime: Runtime,

    /// Number of shards, and of rings for the raw I/O baseline [default: half of the CPUs]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) shards: Option<u16>,

    /// Number of partitions, at most 10000 [default: 4]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) partitions: Option<u32>,

    /// Total bytes to append over all rounds [default: up to 2G per round]
    ///
    /// K, M, G are powers of 1000 and KiB, MiB, GiB powers of 1024. By default, rounds are smaller
    /// on a slow or small disk. With --rounds, the default is 4500M in all.
    #[arg(long, value_name = "SIZE", conflicts_with = "duration")]
    pub(crate) total: Option<Size>,

    /// Append for this long per round, or until the disk is full, instead of --total: 10s, 2m
    #[arg(long, value_name = "TIME")]
    pub(crate) duration: Option<DurationArg>,

    /// Send at a fixed rate, such as 200MB/s, 1Gbit/s or 50000msg/s
    ///
    /// This is an open loop: latency is measured from the scheduled start. The default is a closed
    /// loop, which sends as fast as appends are acknowledged.
    #[arg(long, value_name = "RATE")]
    pub(crate) rate: Option<Rate>,

    /// Messages per batch, or a range A..B sampled per batch [default: 1000]
    #[arg(long, value_name = "N|A..B")]
    pub(crate) batch_messages: Option<RangeArg<u32>>,

    /// Payload bytes per message, or a range A..B sampled per message [default: 1K]
    #[arg(long, value_name = "SIZE|A..B")]
    pub(crate) message_size: Option<RangeArg<u64>>,

    /// When an append is acknowledged
    #[arg(long, value_enum, default_value = "durable")]
    pub(crate) ack: Ack,

    /// Number of producer threads; each appends to its own subset of the partitions [default: 4]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub(crate) producers: Option<u16>,

    /// Appends in flight per producer [default: 4]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) in_flight: Option<u16>,

    /// Consumers that read everything back from disk [default: the number of producers]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) consumers: Option<u32>,

    /// Consumers that follow the end of the log during appends [default: 0]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1000))]
    pub(crate) tail: Option<u32>,

    /// Consumers that read a backlog from disk during appends; the backlog is as large as the
    /// appended data, or is written at full speed for --duration [default: 0]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1000))]
    pub(crate) catch_up: Option<u32>,

    /// Number of rounds; each runs every phase, and rates are medians [default: 3 to 6, as many
    /// as fit into a minute; 9 with --total or the fsync preset; 1 with --duration]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: Option<u32>,

    /// Durable appends per round, and raw synced writes per way to sync, each for at most about
    /// 1 s; 0 skips both
    #[arg(long, value_name = "N", default_value_t = 300)]
    pub(crate) durable_samples: u32,

    /// Number of producers in the concurrent phases of the fsync preset
    #[arg(long, value_name = "N", default_value_t = 64,
          value_parser = clap::value_parser!(u16).range(1..=512))]
    pub(crate) durable_producers: u16,

    /// Duration of each concurrent phase of the fsync preset, from 10ms to 10s [default: 1s]
    #[arg(long, value_name = "TIME", value_parser = parse_durable_phase_duration)]
    pub(crate) durable_time: Option<DurationArg>,

    /// Request size of the raw I/O baseline, a multiple of 4KiB; 4k and 1m are read as in fio
    #[arg(long = "ceiling-block", value_name = "SIZE", default_value = "1MiB")]
    pub(crate) raw_io_block: BlockSize,

    /// Requests in flight per ring for the raw I/O baseline
    #[arg(long = "ceiling-depth", value_name = "N", default_value_t = 4,
          value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) raw_io_depth: u16,

    /// Seed for message contents
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) seed: u64,

    // These come last, because a help heading applies to all flags that follow it.
    #[command(flatten)]
    pub(crate) journal: JournalArgs,

    #[command(flatten)]
    pub(crate) log: TopicStorageArgs,
}

/// The number of rounds with `--total`, and of a preset that has no size.
const DEFAULT_ROUNDS: u32 = 9;

/// The rounds of a run whose length the user did not specify. They are few, so that each outlasts
/// the disk's cache. Three give a median, and six give it a confidence interval.
const LONG_ROUNDS: RangeInclusive<u32> = 3..=6;

/// The number of shards per CPU that `--shards` always allows, regardless of memory.
const SHARDS_PER_CPU_MAX_WITH_LOW_MEMORY: usize = 16;

/// The number of shards per CPU that `--shards` allows if there is enough memory. With hundreds per
/// CPU, startup times out.
const SHARDS_PER_CPU_MAX: usize = 64;

/// The minimum memory per shard: the engine's buffers when scaled down for low memory, plus one
/// ring of the raw I/O baseline.
const SHARD_MEMORY_BYTES_MIN: usize = 32 << 20;

/// The maximum number of partitions with `--tail` or `--catch-up`. With 5,000, the consumers'
/// waiting polls use up the CPU, and appends fall to 1 MB/s.
const PARTITIONS_WITH_CONSUMERS_MAX: u32 = 1000;

/// The maximum total number of per-partition batch counters over all producers. At 4 bytes each,
/// they take 1 GB.
const SENT_BATCH_COUNTERS_MAX: u64 = 250_000_000;

/// The time limit for the rounds of a run whose length the user did not specify. The probes before
/// and after them take the rest of a minute.
const DEFAULT_RUN_TIME_LIMIT: Duration = Duration::from_secs(57);

impl RunArgs {
    /// Returns how much the text report shows.
    pub(crate) fn detail(&self) -> Detail {
        Detail::from_verbose_flag(self.verbose || self.percentiles.is_some())
    }

    /// Returns the settings that the flags select on a machine with `cpus` CPUs. Rejects what clap
    /// cannot check: contradictory flags, and sizes that exceed the format's limits.
    pub(crate) fn settings(&self, cpus: usize) -> Result<Settings, String> {
        let workload = self.preset.workload();
        let total = self.total.map_or(workload.total_bytes, |total| total.0);
        if total == 0 {
            return Err("--total must be greater than 0".to_owned());
        }

        let shards = self.shards.unwrap_or_else(|| default_shards(cpus));
        check_shard_count(shards, cpus, Resources::detect().memory_bytes)?;
        let producers = self.producers.unwrap_or(workload.producers);
        let is_default = self.total.is_none() && self.rounds.is_none() && self.duration.is_none();
        let rounds = if self.duration.is_some() { 1 } else { DEFAULT_ROUNDS };
        let mut log = self.log.options();
        if workload.steps.contains(&RoundStep::Startup) {
            // This preset kills the writer and then verifies its data. Disable retention, because
            // that verification would report deleted data as lost.
            (log.max_topic_size, log.message_expiry) = (None, None);
        }
        let mut settings = Settings {
            runtime: self.runtime,
            steps: self.selected_steps(workload.steps),
            shards,
            partitions: self.partitions.unwrap_or(workload.partitions),
            producers,
            in_flight_per_producer: self.in_flight.unwrap_or(workload.in_flight_per_producer),
            poll_phase_consumers: self.consumers.unwrap_or_else(|| producers.into()),
            tail_consumers: self.tail.unwrap_or(workload.tail_consumers),
            catch_up_consumers: self.catch_up.unwrap_or(workload.catch_up_consumers),
            batch_sizes: self.batch_and_message_sizes()?,
            ack: self.ack,
            log,
            journal: self.journal.options(),
            rate: self.rate,
            total_bytes: total,
            duration: self.duration.map(|time| time.0),
            rounds: self.rounds.unwrap_or(rounds),
            time_limit: is_default.then_some(DEFAULT_RUN_TIME_LIMIT),
            durable_append_samples: self.durable_samples,
            durable_phase_producers: self.durable_producers,
            durable_phase_time: self.durable_time.map(|time| time.0),
            baseline_shape: Shape {
                block: self.raw_io_block.bytes,
                depth: usize::from(self.raw_io_depth),
                rings: usize::from(shards),
            },
            seed: self.seed,
            ..Settings::of_preset(self.preset)
        };
        if is_default && settings.has_step(RoundStep::Append) && !self.preset.has_multiple_runs() {
            settings.rounds = *LONG_ROUNDS.end();
            settings.optional_rounds = LONG_ROUNDS.end() - LONG_ROUNDS.start();
            settings.total_bytes = workload.round_bytes * u64::from(settings.rounds);
        }
        check_flag_combinations(&settings)?;
        Ok(settings)
    }

    fn selected_steps(&self, preset_steps: &[RoundStep]) -> Vec<RoundStep> {
        let mut steps = preset_steps.to_vec();
        if self.durable_samples == 0 {
            steps.retain(|step| *step != RoundStep::DurableSingleProducer);
        }
        // Verification comes last, when the engine is closed.
        if self.verify && steps.contains(&RoundStep::Append) && !steps.contains(&RoundStep::Verify)
        {
            steps.push(RoundStep::Verify);
        }
        steps
    }

    /// Returns the batch and message sizes, or an error if they exceed the batch limit.
    fn batch_and_message_sizes(&self) -> Result<Sizes, String> {
        let workload = self.preset.workload();
        let messages = self.batch_messages.clone().map_or(workload.batch_messages, |range| range.0);
        let payload = self.message_size.clone().map_or(workload.message_bytes, |range| range.0);
        sizes_within_batch_limit(messages, payload)
    }
}

fn parse_durable_phase_duration(text: &str) -> Result<DurationArg, String> {
    let time: DurationArg = text.parse()?;
    if (Duration::from_millis(10)..=Duration::from_secs(10)).contains(&time.0) {
        return Ok(time);
    }
    Err("expected a duration from 10ms to 10s".to_owned())
}

/// Checks that the largest possible batch is within the format's limit, and returns the sizes.
pub(super) fn sizes_within_batch_limit(
    messages: std::ops::Range<u32>,
    payload: std::ops::Range<u64>,
) -> Result<Sizes, String> {
    if messages.start == 0 {
        return Err("--batch-messages must be at least 1".to_owned());
    }
    let limit = corelog_format::BATCH_BYTES_MAX;
    let count = messages.end - 1;
    let bytes = payload.end - 1;
    let frame = bytes.checked_add(FRAME_HEADER_LEN as u64);
    let frames = frame.and_then(|frame| frame.checked_mul(u64::from(count)));
    let batch = frames.and_then(|frames| frames.checked_add(BATCH_HEADER_LEN as u64));
    match batch {
        Some(batch) if batch <= limit => {
            let payload = payload.start as usize..payload.end as usize;
            Ok(Sizes { messages, payload })
        }
        _ => Err(format!(
            "{count} messages of {bytes} bytes exceed the batch limit of {limit} bytes; lower \
             --batch-messages or --message-size"
        )),
    }
}

/// Returns half of the CPUs, which leaves the other half to the producers.
pub(super) fn default_shards(cpus: usize) -> u16 {
    u16::try_from(cpus / 2).unwrap_or(u16::MAX).clamp(1, 1024)
}

fn check_shard_count(shards: u16, cpus: usize, memory_bytes: usize) -> Result<(), String> {
    let most = (memory_bytes / SHARD_MEMORY_BYTES_MIN)
        .clamp(SHARDS_PER_CPU_MAX_WITH_LOW_MEMORY * cpus, SHARDS_PER_CPU_MAX * cpus);
    if usize::from(shards) <= most {
        return Ok(());
    }
    let memory = HumanBytes(memory_bytes as u64);
    Err(format!("{cpus} CPUs and {memory} of memory allow at most {most} shards; lower --shards"))
}

/// Rejects combinations of settings that cannot work together.
fn check_flag_combinations(settings: &Settings) -> Result<(), String> {
    let Settings { preset, steps, log, ack, .. } = settings;
    if steps.is_empty() {
        return Err("nothing to measure; raise --durable-samples".to_owned());
    }
    let appends = steps.contains(&RoundStep::Append);
    if !appends && (settings.duration.is_some() || settings.rate.is_some()) {
        let preset = preset.name();
        return Err(format!(
            "--duration and --rate apply to the append phase, which the {preset} preset does not \
             have"
        ));
    }
    if log.has_retention() && settings.tail_consumers + settings.catch_up_consumers > 0 {
        return Err("--retention-size and --retention-time delete the data that --tail and \
                    --catch-up read; use either retention or those consumers"
            .to_owned());
    }
    if steps.contains(&RoundStep::Startup) && *ack == Ack::Appended {
        return Err("--ack appended does not guarantee that data survives a kill, which the \
                    recovery preset verifies; use written or durable"
            .to_owned());
    }
    let producers = settings.producers;
    let partitions = settings.partitions;
    if settings.tail_consumers + settings.catch_up_consumers > 0
        && partitions > PARTITIONS_WITH_CONSUMERS_MAX
    {
        return Err(format!(
            "--partitions {partitions} is too many for --tail or --catch-up, whose consumers \
             wait at every partition; use at most {PARTITIONS_WITH_CONSUMERS_MAX}"
        ));
    }
    if u64::from(producers).pow(2) * u64::from(partitions) > SENT_BATCH_COUNTERS_MAX {
        return Err(format!(
            "--producers {producers} with --partitions {partitions} needs gigabytes of memory \
             for per-partition counters; lower one of them"
        ));
    }
    if settings.rate.is_some() && settings.duration.is_none() && settings.time_limit.is_some() {
        return Err(
            "--rate needs --duration or --total: the default total would take too long at a low \
             rate"
                .to_owned(),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};
    use crate::engine_adapter::TopicStorageOptions;

    fn parse_run(flags: &str) -> Result<(RunArgs, Settings), String> {
        let words = format!("corelog-bench run {flags}");
        let cli =
            Cli::try_parse_from(words.split_whitespace()).map_err(|error| error.to_string())?;
        let Command::Run(args) = cli.command else { unreachable!("run was asked for") };
        let settings = args.settings(64)?;
        Ok((*args, settings))
    }

    #[test]
    fn run_without_arguments_uses_the_defaults() {
        let (args, settings) = parse_run("").unwrap();
        assert_eq!((args.work_dir.dir.as_ref(), args.work_dir.json.as_ref()), (None, None));
        assert!(!args.work_dir.keep);
        assert_eq!((settings.partitions, settings.producers, settings.rounds), (4, 4, 6));
        assert_eq!((settings.round_bytes(), settings.optional_rounds), (2_000_000_000, 3));
        assert_eq!(settings.batch_sizes, Sizes::fixed(1000, 1000));
        assert_eq!((settings.rate, settings.duration), (None, None));
        assert_eq!((settings.ack, settings.log), (Ack::Durable, TopicStorageOptions::default()));
        assert!(settings.time_limit.is_some());
        let shards = |cpus| args.settings(cpus).unwrap().shards;
        assert_eq!((shards(1), shards(2), shards(64)), (1, 1, 32));
    }

    #[test]
    fn flags_that_scripts_rely_on_are_parsed() {
        let (args, settings) = parse_run(
            "--dir /x/y --keep --shards 3 --partitions 5 --total 64MiB \
                                    --batch-messages 10 --message-size 100 --producers 2 \
                                    --rounds 7 --json out.json",
        )
        .unwrap();
        assert_eq!(args.work_dir.dir, Some("/x/y".into()));
        assert!(args.work_dir.keep);
        assert_eq!(args.work_dir.json, Some("out.json".into()));
        assert_eq!((settings.shards, settings.partitions, settings.producers), (3, 5, 2));
        assert_eq!(settings.baseline_shape.rings, 3);
        assert_eq!((settings.total_bytes, settings.rounds), (64 << 20, 7));
        assert_eq!(settings.batch_sizes, Sizes::fixed(10, 100));
    }

    #[test]
    fn an_explicit_total_or_round_count_removes_the_time_limit() {
        for (flags, total, rounds) in
            [("--total 1G", 1_000_000_000, 9), ("--rounds 2", 4_500_000_000, 2)]
        {
            let settings = parse_run(flags).unwrap().1;
            assert_eq!((settings.time_limit, settings.optional_rounds), (None, 0));
            assert_eq!((settings.total_bytes, settings.rounds), (total, rounds));
        }
    }

    #[test]
    fn a_preset_supplies_defaults_that_flags_override() {
        let of = |flags: &str| parse_run(flags).unwrap().1;
        let many = of("many-partitions");
        assert_eq!((many.partitions, many.batch_sizes), (1000, Sizes::fixed(10, 1000)));
        let fewer = of("many-partitions --partitions 10 --batch-messages 2..5");
        assert_eq!((fewer.partitions, fewer.batch_sizes.messages), (10, 2..5));
        assert_eq!(
            of("fsync").steps,
            [
                RoundStep::DurableSingleProducer,
                RoundStep::DurableSharedPartition,
                RoundStep::DurableSeparatePartitions
            ]
        );
        assert!(of("verify").steps.contains(&RoundStep::Verify));
        assert!(of("--verify").steps.contains(&RoundStep::Verify));
        assert_eq!(of("--durable-samples 0").steps, [RoundStep::Append, RoundStep::Poll]);
        let mixed = of("mixed --tail 5");
        assert_eq!((mixed.tail_consumers, mixed.catch_up_consumers), (5, 2));
        assert!(of("shuffle").shuffle_partitions && !of("").shuffle_partitions);
        let timed = of("--duration 30s --rate 10M");
        assert_eq!((timed.rounds, timed.duration), (1, Some(Duration::from_secs(30))));
        assert_eq!(timed.rate, Some(Rate::BytesPerSecond(10_000_000)));
    }

    #[test]
    fn invalid_flags_are_rejected_with_a_specific_message() {
        for (flags, word) in [
            ("--total 0", "--total"),
            ("--total 1X", "not a size"),
            ("--shards 0", "--shards"),
            ("--partitions 0", "--partitions"),
            ("--producers 0", "--producers"),
            ("--batch-messages 0", "--batch-messages"),
            ("--rounds 0", "--rounds"),
            ("--ceiling-block 1000", "--ceiling-block"),
            ("--ceiling-block 2GiB", "--ceiling-block"),
            ("--ceiling-block 0", "--ceiling-block"),
            ("--batch-messages 1000 --message-size 1MiB", "lower --batch-messages"),
            ("--message-size 18446744073709551615", "too large"),
            ("--nonsense", "--nonsense"),
            ("nonsense", "nonsense"),
            ("--batch-messages 3..3", "is empty"),
            ("--message-size 1..80MiB", "lower --batch-messages"),
            ("--total 1G --duration 1s", "--duration"),
            ("--rate 10M", "--rate needs"),
            ("fsync --duration 5s", "fsync"),
            ("fsync --rate 5M --total 1G", "fsync"),
            ("mixed --retention-size 2G", "--retention-size"),
            ("recovery --ack appended", "recovery"),
            ("--segment-size 1000", "--segment-size"),
            ("--partitions 10001", "--partitions"),
            ("--producers 200 --partitions 10000", "lower one of them"),
            ("mixed --partitions 1001", "wait at every partition"),
            ("--percentiles 99,50", "smallest first"),
        ] {
            let error = parse_run(flags).unwrap_err();
            assert!(error.contains(word), "{flags}: {error}");
        }
    }

    #[test]
    fn a_batch_at_the_size_limit_is_accepted_and_one_byte_more_is_rejected() {
        // One message that fills the 64 MiB batch limit exactly, then one that is a byte larger.
        assert!(parse_run("--batch-messages 1 --message-size 67108560").is_ok());
        assert!(parse_run("--batch-messages 1 --message-size 67108561").is_err());
    }

    #[test]
    fn the_shard_count_is_limited_by_cpus_and_memory() {
        let (args, _) = parse_run("--shards 129").unwrap();
        let error = args.settings(2).unwrap_err();
        assert!(error.contains("2 CPUs") && error.contains("lower --shards"), "{error}");
        assert!(parse_run("--shards 32").unwrap().0.settings(2).is_ok());
        assert!(
            check_shard_count(64, 2, 2 << 30).is_ok() && check_shard_count(64, 2, 1 << 30).is_err()
        );
    }
}
