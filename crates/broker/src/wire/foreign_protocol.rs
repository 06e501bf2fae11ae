//! Recognises other protocols by the first bytes of a connection. Their clients send fewer bytes
//! than an Iggy header and then wait for a response, so the broker cannot wait for a whole header.
//!
//! An Iggy request is not mistaken for one of them, because its header begins with a checksum field
//! that released clients leave zero.

/// A protocol that the client port does not serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ForeignProtocol {
    #[error(
        "unsupported protocol: Iggy before 0.11; upgrade the client to Rust iggy 0.11.0, \
         iggy-cli 0.14.0 or Python apache-iggy 0.9.0"
    )]
    LegacyIggy,
    #[error(
        "unsupported protocol: HTTP or WebSocket; use an Iggy client's TCP transport, and send \
         health checks to the --metrics address"
    )]
    Http,
    #[error("unsupported protocol: Kafka; use an Iggy client")]
    Kafka,
}

/// A ping in the legacy protocol, whose requests begin with their length and their code.
pub(crate) const LEGACY_IGGY_PING: [u8; 8] = [4, 0, 0, 0, 1, 0, 0, 0];
/// A legacy reply: status 7 (invalid version) and no payload.
pub(crate) const LEGACY_IGGY_VERSION_ERROR_REPLY: &[u8] = &[7, 0, 0, 0, 0, 0, 0, 0];

const HTTP_PREFIXES: [&[u8]; 7] =
    [b"GET /", b"HEAD /", b"POST /", b"PUT /", b"DELETE /", b"OPTIONS ", b"PRI * "];

impl ForeignProtocol {
    pub(crate) fn detect(bytes: &[u8]) -> Option<ForeignProtocol> {
        match *bytes {
            [a, b, 0, 0, c, d, 0, 0, ..]
                if u16::from_le_bytes([a, b]) >= 4
                    && (1..1000).contains(&u16::from_le_bytes([c, d])) =>
            {
                Some(ForeignProtocol::LegacyIggy)
            }
            // A Kafka request starts with a length, then the API key (Metadata or ApiVersions) and
            // its version.
            [0, 0, 0..=3, _, 0, 3 | 18, 0, 0..=31, ..] => Some(ForeignProtocol::Kafka),
            _ => HTTP_PREFIXES
                .iter()
                .any(|start| bytes.starts_with(start))
                .then_some(ForeignProtocol::Http),
        }
    }
}
