//! The HTTP endpoint, with engine, broker and process metrics in Prometheus text format.
//!
//! | module | contents |
//! | --- | --- |
//! | `counters` | per-shard connection and request counters |
//! | `broker` | the broker's and the process's metrics |
//! | `cluster` | the metrics of a cluster node |
//! | `consumers` | consumer lag, and the bytes that it blocks retention from deleting |
//! | `disks` | the free space of each file system |
//! | `topics` | each topic's size and traffic |
//! | `traffic` | per-shard counts of each topic's messages |
//! | `recorder` | the engine's metrics |
//! | `metric_families`, `histogram` | rendering |
//! | `options_endpoint` | the supported topic, stream and user options, as JSON |
//! | `http` | serves the metrics, the health probes and the options |

mod broker;
mod cluster;
mod consumers;
mod counters;
mod disks;
mod histogram;
mod http;
mod metric_families;
mod options_endpoint;
mod recorder;
mod topics;
mod traffic;

pub(crate) use counters::{LoginResult, ShardCounters};
pub(crate) use http::MetricsServer;
pub(crate) use traffic::{TopicKey, Traffic};
