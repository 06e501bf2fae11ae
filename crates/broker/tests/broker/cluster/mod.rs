//! Clusters of broker processes.

mod failover;
mod healing;
mod idle_group;
mod links;
mod losses;
mod moves;
mod network;
mod nodes;
mod operations;
mod restore;
mod retention;
mod setup;
