//! The implementation of `corelog-bench` and of the micro-benchmarks in `benches/micro`. Not a
//! general-purpose library.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `cli`, `args` | Command dispatch and flags |
//! | `output_file` | Output files, and what they must not overwrite |
//! | `work_dir` | The working directory |
//! | `content` | Reproducible message contents |
//! | `run` | Settings and rounds |
//! | `phases`, `engine_adapter` | Engine workloads, and the engine interface that they drive |
//! | `raw_io` | The raw I/O baseline |
//! | `usage`, `machine` | Resource usage and the machine description |
//! | `check`, `crash` | Data verification, also after a process is killed |
//! | `stats`, `latency` | Medians, confidence intervals and histograms |
//! | `units`, `size`, `table` | Formatting of numbers, times, sizes and tables |
//! | `report`, `compare`, `doctor` | Reports, comparison of results and environment checks |
//! | [`micro`] | The micro-benchmark harness |

mod args;
mod check;
mod cli;
mod compare;
pub mod content;
mod crash;
mod doctor;
mod engine_adapter;
pub mod interrupt;
pub mod latency;
mod live_throughput;
mod machine;
pub mod micro;
mod output_file;
pub mod outstanding;
mod phases;
mod progress;
pub mod raw_io;
mod report;
mod results;
mod run;
mod run_error;
mod size;
pub mod stats;
mod table;
mod units;
mod usage;
pub mod work_dir;

pub use cli::main;
