//! Retention and prefix truncation.

mod exact_trim;
mod exact_truncation;
mod policy;
mod retention;
mod statistics;
mod trim;
