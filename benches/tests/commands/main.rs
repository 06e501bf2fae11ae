//! End-to-end tests of the `corelog-bench` binary. They form a single test binary, because linking
//! dominates the build time.

mod cli;
mod consistency;
mod fallback;
mod help;
mod input;
mod journal;
mod leftovers;
mod options;
mod overwrite;
mod page;
mod partial;
mod presets;
mod reports;
mod schema;
mod series;
mod signals;
mod support;
mod synced;
mod thresholds;
mod width;
