//! Retention and prefix truncation.

mod policy;
mod retention;
mod statistics;
mod trim;
