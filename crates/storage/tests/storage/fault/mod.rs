//! Disk errors, slow disks and panics.

mod bad_reads;
mod faults;
mod faults_creation;
mod faults_reads;
mod faults_slow;
mod faults_space;
mod panics;
mod timestamps_after_fault;
