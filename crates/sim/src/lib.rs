//! The simulator: runs `storage` and `shard`, unchanged, in an environment that a seed determines
//! completely.
//!
//! A *run* is one seed. It consists of several simulated *processes* that use the same disk, one
//! after the other.
//!
//! Read the files in this order:
//!
//! | topic | file |
//! | --- | --- |
//! | how a run's parameters and batches are derived from its seed | `params`, `batches` |
//! | the sequence of processes, and how each ends | `run` |
//! | the tasks of a process | `actors`: producers, readers, consumers, operators and a fault injector |
//! | damage to log and index files | `file_damage` |
//! | what a recovery did before it failed or crashed | `unreported_recovery` |
//! | how partitions are opened, purged and called through each API | `engine`, `purge`, `handle`, `consumer_offset_and_trim_calls` |
//! | how journals are replayed, replaced and damaged | `journals`, `journal_damage` |
//! | the checks | `oracle`; `idle_checks` for an idle engine; `injected_faults` for errors, which all need a cause |
//! | the rare states that the runs must reach | `coverage_probes` |
//! | the events that are printed for a failure | `simulation` |
//! | what the next two scenarios share | `single_partition` |
//! | the scenario for the replication primitives | `replica` |
//! | the scenario for exact truncations | `truncation` |
//! | the scenario for tiered storage | `tier` |
//! | running many seeds | `campaign`, and the program `corelog-sim` |
//!
//! ```
//! let run = || corelog_sim::Scenario::Storage.run_with_thread_setup(|| {}, 7, 60);
//! let report = run().unwrap_or_else(|failure| panic!("{failure}"));
//! assert_eq!(run().unwrap().history_hash, report.history_hash);
//! ```
#![forbid(unsafe_code)]

mod actors;
mod batches;
mod campaign;
mod consumer_offset_and_trim_calls;
mod coverage_probes;
mod engine;
mod file_damage;
mod handle;
mod idle_checks;
mod injected_faults;
mod journal_damage;
mod journal_tier_setup;
mod journals;
mod oracle;
mod params;
mod purge;
pub mod regressions;
mod replica;
mod run;
mod simulation;
mod single_partition;
mod tier;
mod truncation;
mod unreported_recovery;
mod world;

pub use campaign::{Campaign, CampaignResult};
pub use coverage_probes::{CoverageCounts, Probe};
pub use run::{Failure, Report, Scenario};
