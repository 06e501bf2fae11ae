//! Fault-injection harnesses that run the engine on real files: process kills, power cuts under a
//! real file system, bit rot and faulty disks. Each uses only the public API, and checks the
//! recovered data against the acknowledgements.
//!
//! The harnesses share six modules:
//!
//! | module | purpose |
//! | --- | --- |
//! | [`batch_generator`] | generates batches from a seed, so that the expected bytes need not be stored |
//! | [`ledger`] | a log of submissions and acknowledgements, written by a process that may be killed |
//! | [`history`] | the checker's model and rules; it does not use the engine |
//! | [`changes`] | a workload that changes topics, stores offsets and deletes segments, and snapshots of the result |
//! | [`campaign`] | the options, failures and exit statuses of the programs |
//! | [`checker`] | opens a data directory, reads everything and checks it against a history |
//!
//! The harnesses are [`kill`] (process kills), [`power`] (power cuts), [`hostile`] (a faulty disk)
//! and [`rot`] (bit rot). All of them run on any [`runtime`]. With `--journal`, each engine start
//! uses random options from [`setup`], and any damage that [`damage_events`] captures is a failure
//! too.
#![forbid(unsafe_code)]

pub mod batch_generator;
pub mod campaign;
pub mod changes;
pub mod checker;
pub mod damage_events;
pub mod history;
pub mod hostile;
pub mod kill;
pub mod ledger;
pub mod power;
pub mod rot;
pub mod runtime;
pub mod setup;
mod stored_names;
pub mod topics;
