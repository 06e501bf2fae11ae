//! The stored part of an open log.

pub(super) mod audit;
mod forks;
