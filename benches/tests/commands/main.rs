//! The binary as people and scripts meet it; one program of tests, as linking it takes longest.

mod cli;
mod fallback;
mod figures;
mod gates;
mod input;
mod journal;
mod leftovers;
mod page;
mod presets;
mod reports;
mod schema;
mod series;
mod signals;
mod support;
mod synced;
mod width;
