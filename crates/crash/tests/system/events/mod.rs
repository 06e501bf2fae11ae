//! Checks the events that an engine logs for operators. Each test causes the situation for an
//! event, on a faulty disk if necessary. Needs root and /dev/fuse.

mod disk;
mod files;
mod lifecycle;
mod subscriber;
mod support;
