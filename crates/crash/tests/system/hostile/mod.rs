//! Tests of an engine on faulty disks. They need root for FUSE, loop devices and mounts.

mod memory_and_catalog;
mod campaign;
mod loop_devices;
mod disk;
mod purge;
mod running;
mod startup;
mod support;
