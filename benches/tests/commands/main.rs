//! The binary as people and scripts meet it; one program of tests, as linking it takes longest.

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
