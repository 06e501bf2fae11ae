//! The binary as people and scripts meet it; one program of tests, as linking it takes longest.

mod cli;
mod fallback;
mod gates;
mod input;
mod journal;
mod page;
mod presets;
mod reports;
mod schema;
mod signals;
mod support;
