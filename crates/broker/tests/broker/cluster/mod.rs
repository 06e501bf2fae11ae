//! Clusters of broker processes.

mod failover;
mod healing;
mod idle_group;
mod links;
mod network;
mod nodes;
mod operations;
mod retention;
mod setup;
