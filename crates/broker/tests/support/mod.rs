//! Helpers that the default tests and the system tests share. This module has no tests.

#![allow(dead_code, reason = "each tier uses a part")]

pub(crate) mod accounts;
pub(crate) mod client;
pub(crate) mod launch;
pub(crate) mod messages;
pub(crate) mod nodes;
pub(crate) mod test_broker;
