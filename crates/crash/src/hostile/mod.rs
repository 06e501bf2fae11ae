//! Runs an engine on a FUSE disk that injects I/O faults on demand.
//!
//! | file | contents |
//! | --- | --- |
//! | `traffic` | producers and consumers that keep running during faults, and check every response |
//! | `fixture` | the engine and its topics |
//! | `faults` | fault rules and their durations, generated from a seed |
//! | `campaign` | alternates faulty and healthy periods, and checks the guarantees in each |

mod campaign;
mod faults;
mod fixture;
mod traffic;

pub use campaign::{Campaign, CampaignStats};
pub use corelog_testkit::fuse::{AffectedOccurrences, FaultResponse, FileRole, FuseDisk, Op, Rule};
pub use fixture::{
    FSYNC_TOPIC, NO_FSYNC_TOPIC, PARTITIONS_PER_TOPIC, builder, create_topics, empty_histories,
};
pub use traffic::{Traffic, TrafficCounts};
