//! Clusters of broker processes.

mod failover;
mod nodes;
mod setup;
