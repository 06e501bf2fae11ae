//! The progress line of a long command.
