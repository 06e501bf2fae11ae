//! The broker over real sockets on real files.

mod accounts;
mod backup;
mod client;
mod cluster;
mod commands;
mod configuration;
#[cfg(target_arch = "x86_64")]
mod copies;
mod deployment;
mod exposition;
mod faults;
mod flood;
mod groups;
mod hostile;
mod journal;
mod limits;
mod messages;
mod moving;
mod names;
mod observe;
mod operating;
mod permissions;
mod process;
mod program;
mod recorded;
mod released;
mod repeats;
mod replay;
mod running;
mod shapes;
mod stopping;
mod tier;
mod tls;
mod tokens;
mod users;
