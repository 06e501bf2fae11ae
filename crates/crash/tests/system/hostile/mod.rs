//! Disks that misbehave under an engine that runs. Root only: FUSE, loop devices, mounts.

mod bounds;
mod campaign;
mod devices;
mod disk;
mod purge;
mod running;
mod startup;
mod support;
