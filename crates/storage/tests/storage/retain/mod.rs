//! Retention and prefix truncation.

mod figures;
mod policy;
mod retention;
mod trim;
