//! Tests of an engine on faulty disks. They need root for FUSE, loop devices and mounts.

mod campaign;
mod disk;
mod loop_devices;
mod memory_and_catalog;
mod purge;
mod running;
mod startup;
mod support;
