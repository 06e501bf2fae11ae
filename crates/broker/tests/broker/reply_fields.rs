//! Splits reply bodies into named fields, so that two replies can be compared. It skips the fields
//! that differ between any two servers: timestamps, checksums over them, descriptions and
//! addresses.

/// The name and bytes of a field that is compared.
pub(crate) type FieldNameAndBytes = (String, Vec<u8>);

/// Parses a reply body sequentially, and collects the fields to compare.
struct FieldParser<'a> {
    rest: &'a [u8],
    fields: Vec<FieldNameAndBytes>,
    name_prefix: String,
}

impl<'a> FieldParser<'a> {
    fn new(body: &'a [u8]) -> FieldParser<'a> {
        FieldParser { rest: body, fields: Vec::new(), name_prefix: String::new() }
    }

    fn skip(&mut self, len: usize) -> &'a [u8] {
        let (bytes, rest) = self.rest.split_at(len);
        self.rest = rest;
        bytes
    }

    fn capture_field(&mut self, name: &str, len: usize) -> &'a [u8] {
        let bytes = self.skip(len);
        self.fields.push((format!("{}{name}", self.name_prefix), bytes.to_vec()));
        bytes
    }

    fn capture_u32_value(&mut self, name: &str) -> usize {
        u32::from_le_bytes(self.capture_field(name, 4).try_into().unwrap()) as usize
    }

    /// Adds a field with a length prefix of one byte to the fields to compare.
    fn capture_u8_prefixed(&mut self, name: &str) {
        let len = usize::from(self.capture_field("length", 1)[0]);
        self.capture_field(name, len);
    }

    /// Adds a field with a length prefix of four bytes to the fields to compare.
    fn capture_u32_prefixed(&mut self, name: &str) {
        let len = self.capture_u32_value("length");
        self.capture_field(name, len);
    }

    fn finish(mut self) -> Vec<FieldNameAndBytes> {
        self.fields.push(("rest".to_owned(), self.rest.to_vec()));
        self.fields
    }

    fn parse_stream_and_get_topic_count(&mut self) -> usize {
        self.capture_field("stream id", 4);
        self.skip(8);
        let topics = self.capture_u32_value("topics");
        self.capture_field("size", 8);
        self.capture_field("messages", 8);
        self.capture_u8_prefixed("name");
        self.capture_u32_prefixed("options");
        topics
    }

    fn parse_topic_and_get_partition_count(&mut self) -> usize {
        self.capture_field("topic id", 4);
        self.skip(8);
        let partitions = self.capture_u32_value("partitions");
        for (name, len) in [("expiry", 8), ("compression", 1), ("max size", 8), ("size", 8)] {
            self.capture_field(name, len);
        }
        self.capture_field("messages", 8);
        self.capture_u8_prefixed("name");
        self.capture_u32_prefixed("explicit options");
        self.capture_u32_prefixed("derived options");
        partitions
    }

    fn parse_partition(&mut self, number: usize) {
        self.name_prefix = format!("partition {number}: ");
        self.capture_field("id", 4);
        self.skip(8);
        self.capture_field("segments, offset, size, messages", 28);
        self.name_prefix.clear();
    }

    fn parse_topic_with_partitions(&mut self) {
        let partitions = self.parse_topic_and_get_partition_count();
        (0..partitions).for_each(|number| self.parse_partition(number));
    }
}

/// Returns the fields of a reply to `operation`. `code` applies only if the operation is a query.
pub(crate) fn parse_reply_fields(operation: u8, code: u32, body: &[u8]) -> Vec<FieldNameAndBytes> {
    let mut parser = FieldParser::new(body);
    match (operation, code) {
        (1, _) => {
            parser.capture_field("result and user", 8);
            parser.skip(8);
            parser.capture_field("protocol", 4);
            parser.capture_u8_prefixed("server version");
        }
        (128, _) => {
            parser.capture_field("result", 4);
            parser.parse_stream_and_get_topic_count();
        }
        (132, _) => {
            parser.capture_field("result", 4);
            parser.parse_topic_with_partitions();
        }
        (2, 10) => {
            parser.skip(4 + 8);
            parser.skip(8 * 8);
            parser.capture_field("streams, topics, partitions, segments", 16);
            parser.skip(8);
            // Skip the number of connected clients, which varies.
            parser.skip(4);
            parser.capture_field("groups", 4);
            return parser.fields;
        }
        (2, 12) => {
            parser.capture_u32_prefixed("cluster");
            parser.capture_field("nodes", 4);
            parser.capture_u32_prefixed("node");
            parser.capture_u32_prefixed("address");
            parser.skip(2);
            parser.capture_field("other ports, role, status", 8);
        }
        (2, 13) => {
            for _ in 0..parser.capture_u32_value("options") {
                parser.capture_u8_prefixed("key");
                parser.capture_field("kind", 1);
                parser.capture_u32_prefixed("default");
                let len = u32::from_le_bytes(parser.skip(4).try_into().unwrap());
                parser.skip(len as usize);
            }
        }
        (2, 20) => {
            parser.skip(4);
            parser.capture_field("user and transport", 5);
            let len = u32::from_le_bytes(parser.skip(4).try_into().unwrap());
            parser.skip(len as usize);
        }
        (2, 100) => parse_poll(&mut parser),
        (2, 200) => (0..parser.parse_stream_and_get_topic_count()).for_each(|_| {
            parser.parse_topic_and_get_partition_count();
        }),
        (2, 300) => parser.parse_topic_with_partitions(),
        (2, 301) => (0..parser.capture_u32_value("topics")).for_each(|_| {
            parser.parse_topic_and_get_partition_count();
        }),
        _ => {}
    }
    parser.finish()
}

/// Parses a poll's batches, skipping the server's timestamp and the checksum that covers it.
fn parse_poll(parser: &mut FieldParser<'_>) {
    parser.capture_field("partition, current offset, messages", 16);
    while !parser.rest.is_empty() {
        let header = parser.rest;
        let len = u64::from_le_bytes(header[32..40].try_into().unwrap()) as usize;
        parser.capture_field("partition and base offset", 16);
        parser.skip(8);
        parser.capture_field("origin timestamp and length", 16);
        parser.skip(8);
        parser.capture_field("count, reserved bytes and frames", len - 48);
    }
}
