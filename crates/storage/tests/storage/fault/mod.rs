//! Disk errors, slow disks and panics.

mod bad_reads;
mod faults;
mod faults_opening;
mod faults_reads;
mod faults_slow;
mod faults_space;
mod panics;
mod time_after_fault;
