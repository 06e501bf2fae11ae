//! The flags that all micro benchmarks have.

use std::path::PathBuf;

use clap::Parser;
use corelog::machine::Runtime;

/// Flags of a micro benchmark.
#[derive(Debug, Clone, Parser)]
pub struct Options {
    /// Number of rounds; each measures the engine and the raw I/O baseline, and results are medians
    #[arg(long, value_name = "N", default_value_t = 15,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,

    /// Smoke test: one round with little data; the figures are not meaningful
    #[arg(long)]
    pub quick: bool,

    /// Use the system allocator; the engine then moves buffers to 2 MiB pages itself
    #[arg(long)]
    pub system_alloc: bool,

    /// Engine runtime
    #[arg(long, value_name = "NAME", default_value_t = Runtime::best_available(),
          value_parser = crate::args::runtime_parser())]
    pub runtime: Runtime,

    /// Working directory: new, empty, or left by an earlier run [default: under target/]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,

    /// Write the results as JSON to FILE
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,

    /// Ignored. Accepted because `cargo bench` passes `--bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    /// Returns the number of rounds, which is 1 with `--quick`.
    pub fn rounds(&self) -> u32 {
        if self.quick { 1 } else { self.rounds }
    }

    /// Returns the name of the process's allocator, for reports.
    pub fn allocator(&self) -> &'static str {
        if self.system_alloc { "the system's allocator" } else { "HugePageAlloc" }
    }
}

/// A benchmark's flags, which include the common [`Options`].
pub trait HasOptions: Parser {
    /// Returns the common flags.
    fn options(&self) -> &Options;

    /// Returns the common flags mutably.
    fn options_mut(&mut self) -> &mut Options;

    /// Parses the command line. A build with debug assertions always makes a quick run.
    fn read() -> Self {
        let mut flags = Self::parse();
        flags.options_mut().quick |= cfg!(debug_assertions);
        flags
    }
}

impl HasOptions for Options {
    fn options(&self) -> &Options {
        self
    }

    fn options_mut(&mut self) -> &mut Options {
        self
    }
}
