//! Tests of an engine on faulty disks. They need root for FUSE, loop devices and mounts.

mod bounds;
mod campaign;
mod devices;
mod disk;
mod purge;
mod running;
mod startup;
mod support;
