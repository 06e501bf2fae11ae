//! Builds packet captures by hand, so that the tests need no root privileges to capture traffic.

/// The pcap link types for raw IPv4 packets and for the first user-defined protocol.
pub(crate) const LINK_TYPE_RAW_IP: u32 = 101;
pub(crate) const LINK_TYPE_USER0: u32 = 147;

/// The payload size of a TCP segment. A protocol frame may span several segments.
const TCP_SEGMENT_BYTES: usize = 1400;
const SERVER_PORT: u16 = 8090;

/// A capture file that grows packet by packet.
pub(crate) struct Capture {
    bytes: Vec<u8>,
    packet_count: u32,
}

/// The client port and the sequence numbers in both directions of one TCP connection.
pub(crate) struct Connection {
    client_port: u16,
    next_sequence_by_direction: [u32; 2],
}

impl Capture {
    pub(crate) fn new(link_type: u32) -> Capture {
        let mut bytes = Vec::new();
        for word in [0xA1B2_C3D4, 4 << 16 | 2, 0, 0, 0x4_0000, link_type] {
            bytes.extend_from_slice(&word.to_le_bytes());
        }
        Capture { bytes, packet_count: 0 }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn push_packet(&mut self, packet: &[u8]) {
        self.packet_count += 1;
        let len = packet.len() as u32;
        for word in [1_700_000_000, self.packet_count, len, len] {
            self.bytes.extend_from_slice(&word.to_le_bytes());
        }
        self.bytes.extend_from_slice(packet);
    }

    /// Records `bytes` as TCP packets from the client to the server, or in the other direction.
    pub(crate) fn push_tcp_packets(
        &mut self,
        connection: &mut Connection,
        to_server: bool,
        bytes: &[u8],
    ) {
        let (from, to) = match to_server {
            true => (usize::from(false), usize::from(true)),
            false => (usize::from(true), usize::from(false)),
        };
        for part in bytes.chunks(TCP_SEGMENT_BYTES) {
            let ports = [connection.client_port, SERVER_PORT];
            let sequence = connection.next_sequence_by_direction[from];
            let ack = connection.next_sequence_by_direction[to];
            let packet = tcp_packet(ports[from], ports[to], sequence, ack, part);
            self.push_packet(&packet);
            connection.next_sequence_by_direction[from] += part.len() as u32;
        }
    }
}

impl Connection {
    pub(crate) fn new(number: u16) -> Connection {
        Connection { client_port: 40_000 + number, next_sequence_by_direction: [1, 1] }
    }
}

/// Builds an IPv4 packet with a TCP segment. Header fields are big-endian.
fn tcp_packet(from: u16, to: u16, sequence: u32, ack: u32, payload: &[u8]) -> Vec<u8> {
    let network = |value: u64, len: usize| -> Vec<u8> {
        value.to_le_bytes().into_iter().take(len).rev().collect()
    };
    let mut packet = vec![0x45, 0];
    packet.extend(network(40 + payload.len() as u64, 2));
    packet.extend([0, 0, 0, 0, 64, 6, 0, 0]);
    // Both addresses are the loopback address, so the ports distinguish the two sides.
    packet.extend([127, 0, 0, 1, 127, 0, 0, 1]);
    packet.extend(network(u64::from(from), 2));
    packet.extend(network(u64::from(to), 2));
    packet.extend(network(u64::from(sequence), 4));
    packet.extend(network(u64::from(ack), 4));
    packet.extend([0x50, 0x18, 0xFF, 0xFF, 0, 0, 0, 0]);
    packet.extend_from_slice(payload);
    packet
}
