//! The flags of `corelog-bench ceiling`, which measures the raw I/O baseline.

use clap::Args;

use super::units::DurationArg;
use super::{BlockSize, WorkDirArgs};
use crate::raw_io::{Layout, Many, Method, Shape};
use crate::size::Size;

/// The block sizes and queue depths of the concurrent synced writes.
const SYNCED_WRITE_BLOCK_BYTES: [usize; 2] = [4 << 10, 64 << 10];
const SYNCED_WRITE_DEPTHS: [usize; 3] = [1, 8, 64];

#[derive(Debug, Clone, Args)]
pub(crate) struct RawIoBaselineArgs {
    #[command(flatten)]
    pub(crate) work_dir: WorkDirArgs,

    /// Bytes per measurement, capped at 16,384 requests per ring
    #[arg(long, value_name = "SIZE", default_value = "512M")]
    pub(crate) total: Size,

    /// Block sizes to measure, multiples of 4KiB; 4k and 1m are read as in fio
    #[arg(
        long,
        value_name = "SIZE,..",
        value_delimiter = ',',
        default_value = "4KiB,64KiB,256KiB,1MiB"
    )]
    pub(crate) blocks: Vec<BlockSize>,

    /// Queue depths to measure
    #[arg(long, value_name = "N,..", value_delimiter = ',', default_value = "1,4,16", value_parser = parse_queue_depth)]
    pub(crate) depths: Vec<u16>,

    /// Number of rings, each with its own thread and file
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) rings: u16,

    /// Number of rounds; each covers every size and depth, and results are medians
    #[arg(long, value_name = "N", default_value_t = 5,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,

    /// Synced writes per round and way to sync, for at most about 2 s
    #[arg(long, value_name = "N", default_value_t = 500)]
    pub(crate) synced_samples: u32,

    /// Duration of each concurrent synced write measurement; 0s skips them
    #[arg(long, value_name = "TIME", default_value = "200ms")]
    pub(crate) synced_time: DurationArg,
}

fn parse_queue_depth(text: &str) -> Result<u16, &'static str> {
    let depth = text.trim().parse().ok().filter(|depth| (1..=1024).contains(depth));
    depth.ok_or("expected a number in 1..=1024")
}

impl RawIoBaselineArgs {
    /// Checks the constraints that clap does not.
    pub(crate) fn validate(&self) -> Result<(), String> {
        if self.total.0 == 0 {
            return Err("--total must be greater than 0".to_owned());
        }
        Ok(())
    }

    /// Returns every combination of block size, depth and sync method for concurrent synced writes,
    /// in report order. All writes in flight share one file.
    pub(crate) fn synced_write_workloads(&self) -> Vec<Many> {
        if self.synced_time.0.is_zero() {
            return Vec::new();
        }
        let mut all = Vec::new();
        for block in SYNCED_WRITE_BLOCK_BYTES {
            for depth in SYNCED_WRITE_DEPTHS {
                for method in [Method::Dsync, Method::LinkedFdatasync] {
                    all.push(Many { layout: Layout::Regions, method, block, depth });
                }
            }
        }
        all
    }

    /// Returns every combination of block size and depth, in report order.
    pub(crate) fn block_and_depth_combinations(&self) -> Vec<Shape> {
        let rings = usize::from(self.rings);
        let depths = || self.depths.iter().map(|depth| usize::from(*depth));
        let one = |block: &BlockSize| {
            let block = block.bytes;
            depths().map(move |depth| Shape { block, depth, rings }).collect::<Vec<_>>()
        };
        self.blocks.iter().flat_map(one).collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::args::{Cli, Command};

    #[test]
    fn lists_may_have_spaces_around_their_commas() {
        let parse = |flag, list| {
            let cli = Cli::try_parse_from(["corelog-bench", "ceiling", flag, list]).ok()?;
            let Command::RawIo(args) = cli.command else { return None };
            Some((args.blocks, args.depths))
        };
        for (flag, spaced, plain) in
            [("--blocks", "4k, 8k", "4096,8192"), ("--depths", "2, 3", "2,3")]
        {
            assert_eq!(parse(flag, spaced).expect(flag), parse(flag, plain).unwrap());
            assert_eq!(parse(flag, " 0"), None);
        }
    }

    #[test]
    fn every_block_size_is_combined_with_every_queue_depth() {
        let words = ["corelog-bench", "ceiling", "--blocks", "4KiB,1MiB", "--depths", "1,8"];
        let cli = Cli::try_parse_from(words).unwrap();
        let Command::RawIo(args) = cli.command else { unreachable!("ceiling was asked for") };
        args.validate().unwrap();
        let shapes: Vec<_> = args
            .block_and_depth_combinations()
            .iter()
            .map(|shape| (shape.block, shape.depth))
            .collect();
        assert_eq!(shapes, [(4096, 1), (4096, 8), (1 << 20, 1), (1 << 20, 8)]);
    }
}
