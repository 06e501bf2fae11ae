//! End-to-end tests of the `corelog-bench` binary. They form a single test binary, because linking
//! dominates the build time.

mod cli;
mod fallback;
mod final_sync;
mod help;
mod html_page;
mod input;
mod journal;
mod leftover_files;
mod options;
mod output_width;
mod overwrite;
mod partial_results;
mod presets;
mod progress;
mod report_consistency;
mod reports;
mod schema;
mod series;
mod signals;
mod support;
mod thresholds;
