//! Tests of the inspector and the dissector that need root or tshark.

mod file_ownership;
mod pcap;
#[expect(dead_code, reason = "shared with the default tier")]
#[path = "../dump/support.rs"]
mod support;
mod tshark;
