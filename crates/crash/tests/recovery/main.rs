//! Recovery after kills and repairs, and the checker that verifies it. Needs no root.
//!
//! `rot` is a separate binary because it installs a panic hook.

mod judge;
mod kill;
mod repair;
