//! The flags of `crash`.

use clap::Args;
use corelog::machine::Runtime;

use super::WorkDirArgs;
use super::journal::JournalArgs;
use super::run::{default_shards, sizes_within_batch_limit};
use super::topic_storage::parse_segment_size;
use super::units::RangeArg;
use crate::engine_adapter::{Ack, TopicStorageOptions};
use crate::run::Settings;
use crate::run::preset::Preset;
use crate::size::Size;

#[derive(Debug, Clone, Args)]
pub(crate) struct CrashArgs {
    #[command(flatten)]
    pub(crate) work_dir: WorkDirArgs,

    /// Number of writer processes to kill in sequence, all on the same data
    #[arg(long, value_name = "N", default_value_t = 20,
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) lives: u32,

    /// Maximum batches per process; it is killed at a random batch
    #[arg(long, value_name = "N", default_value_t = 2000,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) batches: u64,

    /// Engine runtime
    #[arg(long, value_name = "NAME", default_value_t = Runtime::best_available(),
          value_parser = super::runtime_parser())]
    runtime: Runtime,

    /// Number of shards [default: half of the CPUs]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    shards: Option<u16>,

    /// Number of partitions [default: 4, or with --journal 32 per shard]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    partitions: Option<u32>,

    /// Number of producers; each appends to every partition
    #[arg(long, value_name = "N", default_value_t = 2,
          value_parser = clap::value_parser!(u16).range(1..=256))]
    producers: u16,

    /// Appends in flight per producer
    #[arg(long, value_name = "N", default_value_t = 4,
          value_parser = clap::value_parser!(u16).range(1..=1024))]
    in_flight: u16,

    /// Messages per batch, or a range A..B; with --journal the default is 1..8
    #[arg(
        long,
        value_name = "N|A..B",
        default_value = "1..20",
        default_value_if("journal", "true", "1..8")
    )]
    batch_messages: RangeArg<u32>,

    /// Payload bytes per message, or a range A..B
    #[arg(long, value_name = "SIZE|A..B", default_value = "1..2000")]
    message_size: RangeArg<u64>,

    /// When an append is acknowledged; appended does not survive a kill
    #[arg(long, value_enum, default_value = "written")]
    ack: Ack,

    /// Seed for message contents and kill points
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,

    /// Seal segments at this size: a multiple of 512 from 1MiB to 1GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_segment_size)]
    segment_size: Option<Size>,

    // This comes last, because a help heading applies to all flags that follow it.
    #[command(flatten)]
    journal: JournalArgs,
}

impl CrashArgs {
    /// Returns the settings that the flags select on a machine with `cpus` CPUs.
    pub(crate) fn settings(&self, cpus: usize) -> Result<Settings, String> {
        if self.ack == Ack::Appended {
            return Err(
                "--ack appended does not guarantee that data survives a kill; use written or \
                 durable"
                    .to_owned(),
            );
        }

        let shards = self.shards.unwrap_or_else(|| default_shards(cpus));
        let journal = self.journal.options();
        // A shard with few partitions does not use its journal.
        let partitions = if journal.is_some() { (32 * u32::from(shards)).min(1000) } else { 4 };
        let segment_bytes = self.segment_size.map(|size| size.0);
        Ok(Settings {
            runtime: self.runtime,
            steps: Vec::new(),
            shards,
            partitions: self.partitions.unwrap_or(partitions),
            producers: self.producers,
            in_flight_per_producer: self.in_flight,
            batch_sizes: sizes_within_batch_limit(
                self.batch_messages.0.clone(),
                self.message_size.0.clone(),
            )?,
            ack: self.ack,
            log: TopicStorageOptions { segment_bytes, ..TopicStorageOptions::default() },
            journal,
            durable_phase_producers: 1,
            seed: self.seed,
            ..Settings::of_preset(Preset::Standard)
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::args::{Cli, Command};

    fn parse_producer_count(flags: &str) -> Result<u16, String> {
        let words = format!("corelog-bench crash {flags}");
        let cli =
            Cli::try_parse_from(words.split_whitespace()).map_err(|error| error.to_string())?;
        let Command::Crash(args) = cli.command else { unreachable!("crash was asked for") };
        Ok(args.settings(2)?.producers)
    }

    #[test]
    fn crash_rejects_flags_that_allow_data_loss() {
        assert_eq!(parse_producer_count(""), Ok(2));
        assert_eq!(parse_producer_count("--ack durable --producers 3"), Ok(3));
        assert!(parse_producer_count("--ack appended").unwrap_err().contains("--ack appended"));
        assert!(
            parse_producer_count("--retention-size 1G").unwrap_err().contains("--retention-size")
        );
        assert!(parse_producer_count("--lives 0").unwrap_err().contains("--lives"));
    }
}
