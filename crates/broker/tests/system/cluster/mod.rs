//! Clusters of broker processes.

mod failover;
mod full_leader;
mod healing;
mod idle_group;
mod links;
mod losses;
mod moves;
mod network;
mod operations;
mod restore;
mod retention;
mod setup;
mod unequal_disks;
