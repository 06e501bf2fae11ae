//! Retention and prefix truncation.

mod exact_trim;
mod policy;
mod retention;
mod statistics;
mod trim;
