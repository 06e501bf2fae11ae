//! Encodes information about the broker, its cluster and its clients.

use std::net::SocketAddr;

use super::{put_length_prefixed, put_name, put_u32, put_u64};
use crate::wire::protocol::{EMULATED_IGGY_VERSION, EMULATED_IGGY_VERSION_NUMBER, VERSION};
use corelog::internal::{GroupId, OptionDescription};

/// The protocol's code for the TCP transport.
const TRANSPORT_TCP: u8 = 1;
/// The user id of a client that has not logged in.
const NO_USER: u32 = u32::MAX;

/// The description of a connected client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientInfo {
    pub(crate) id: u32,
    pub(crate) user_id: Option<u32>,
    pub(crate) peer: SocketAddr,
}

/// Encodes the reply to a successful login.
pub(crate) fn encode_login_reply(user: u32, session: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    // The body starts with the number of error codes, which is 0 on success.
    put_u32(&mut out, 0);
    put_u32(&mut out, user);
    put_u64(&mut out, session);
    put_u32(&mut out, VERSION);
    put_name(&mut out, EMULATED_IGGY_VERSION);
    out
}

/// Encodes the cluster metadata of a broker that runs as a single node.
pub(crate) fn encode_single_node_cluster(host: String, port: u16) -> Vec<u8> {
    let name = "iggy-node".to_owned();
    encode_cluster(
        "single-node",
        &[NodeInfo { name, host, port, is_leader: true, is_healthy: true }],
    )
}

/// A cluster node, as the protocol describes it.
pub(crate) struct NodeInfo {
    pub(crate) name: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) is_leader: bool,
    pub(crate) is_healthy: bool,
}

/// Encodes the metadata of the cluster `name`.
pub(crate) fn encode_cluster(name: &str, nodes: &[NodeInfo]) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    put_length_prefixed(&mut out, name.as_bytes());
    put_u32(&mut out, u32::try_from(nodes.len()).expect("a cluster has only a few nodes"));
    nodes.iter().for_each(|it| encode_node(&mut out, it));
    out
}

pub(crate) fn encode_node(out: &mut Vec<u8>, node: &NodeInfo) {
    const NODE_STATUS_UNREACHABLE: u8 = 3;
    put_length_prefixed(out, node.name.as_bytes());
    put_length_prefixed(out, node.host.as_bytes());
    for port in [node.port, 0, 0, 0] {
        out.extend_from_slice(&port.to_le_bytes());
    }
    out.extend_from_slice(&[
        u8::from(!node.is_leader),
        if node.is_healthy { 0 } else { NODE_STATUS_UNREACHABLE },
    ]);
}

/// Encodes one option for DESCRIBE_OPTIONS.
pub(crate) fn encode_option(out: &mut Vec<u8>, option: &OptionDescription) {
    put_name(out, option.key);
    let mut default = Vec::new();
    option.default.encode(&mut default).expect("default values are small enough to encode");
    // The value is already encoded as the protocol needs it: `[kind: 1][length: 4][data]`.
    out.extend_from_slice(&default);
    put_length_prefixed(out, option.description.as_bytes());
}

/// Encodes a client and its group count. A reply for a single client lists the groups next.
pub(crate) fn encode_client(out: &mut Vec<u8>, client: &ClientInfo, groups: usize) {
    put_u32(out, client.id);
    put_u32(out, client.user_id.unwrap_or(NO_USER));
    out.push(TRANSPORT_TCP);
    put_length_prefixed(out, client.peer.to_string().as_bytes());
    put_u32(out, u32::try_from(groups).unwrap_or(u32::MAX));
}

/// Encodes the groups of a client, which follow the output of [`encode_client`].
pub(crate) fn encode_client_groups(out: &mut Vec<u8>, groups: &[GroupId]) {
    for group in groups {
        put_u32(out, group.stream);
        put_u32(out, group.topic);
        put_u32(out, group.group);
    }
}

/// The statistics that GET_STATS returns.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServerStats {
    pub(crate) pid: u32,
    /// The CPU usage since the broker started, as a percentage of one CPU.
    pub(crate) process_cpu_percent: f32,
    pub(crate) machine_cpu_percent: f32,
    pub(crate) process_memory_bytes: u64,
    pub(crate) total_memory_bytes: u64,
    pub(crate) available_memory_bytes: u64,
    pub(crate) uptime_us: u64,
    pub(crate) start_time_us: u64,
    pub(crate) read_bytes: u64,
    pub(crate) written_bytes: u64,
    pub(crate) messages_bytes: u64,
    pub(crate) streams: u32,
    pub(crate) topics: u32,
    pub(crate) partitions: u32,
    pub(crate) segments: u32,
    pub(crate) messages: u64,
    pub(crate) clients: u32,
    pub(crate) groups: u32,
    pub(crate) hostname: String,
    pub(crate) os_name: String,
    pub(crate) os_version: String,
    pub(crate) kernel: String,
    pub(crate) threads: u32,
    pub(crate) free_disk_bytes: u64,
    pub(crate) total_disk_bytes: u64,
}

/// Encodes the body of the reply to GET_STATS.
pub(crate) fn encode_stats(stats: &ServerStats) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    put_u32(&mut out, stats.pid);
    out.extend_from_slice(&stats.process_cpu_percent.to_le_bytes());
    out.extend_from_slice(&stats.machine_cpu_percent.to_le_bytes());
    let sizes = [
        stats.process_memory_bytes,
        stats.total_memory_bytes,
        stats.available_memory_bytes,
        stats.uptime_us,
        stats.start_time_us,
        stats.read_bytes,
        stats.written_bytes,
        stats.messages_bytes,
    ];
    sizes.into_iter().for_each(|size| put_u64(&mut out, size));
    let counts = [stats.streams, stats.topics, stats.partitions, stats.segments];
    counts.into_iter().for_each(|count| put_u32(&mut out, count));
    put_u64(&mut out, stats.messages);
    put_u32(&mut out, stats.clients);
    put_u32(&mut out, stats.groups);
    let texts = [&stats.hostname, &stats.os_name, &stats.os_version, &stats.kernel];
    texts.into_iter().for_each(|text| put_length_prefixed(&mut out, text.as_bytes()));
    put_length_prefixed(&mut out, EMULATED_IGGY_VERSION.as_bytes());
    put_u32(&mut out, EMULATED_IGGY_VERSION_NUMBER);
    // The number of cache metrics. Apache Iggy's server also reports none.
    put_u32(&mut out, 0);
    put_u32(&mut out, stats.threads);
    put_u64(&mut out, stats.free_disk_bytes);
    put_u64(&mut out, stats.total_disk_bytes);
    out
}
