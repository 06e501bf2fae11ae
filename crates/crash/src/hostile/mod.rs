//! Disks that misbehave on demand, under an engine that runs.
//!
//! | file | holds |
//! | --- | --- |
//! | `traffic` | producers and consumers that go on under all that, and judge every answer |
//! | `stage` | the engine and its topics |
//! | `trouble` | rules and their times, drawn from a seed |
//! | `campaign` | a running engine, trouble, calm, and what must be true in each |

mod campaign;
mod faults;
mod fixture;
mod traffic;

pub use campaign::{Campaign, Failure, Summary};
pub use corelog_testkit::fuse::{Answer, Disk, Kind, Op, Rule, Watch, When};
pub use fixture::{
    FSYNC_TOPIC, PARTITIONS, PLAIN_TOPIC, builder, create_topics, histories, limits,
};
pub use traffic::{Counts, Traffic, TrafficCounters, verify_partition};
