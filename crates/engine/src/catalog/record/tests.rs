//! Tests of the records' encoding, and of the rejection of invalid records.

use super::*;
use corelog_format::{HeaderValue, OptionsBuilder};

fn sample_topic_record() -> TopicRecord {
    let config = TopicConfig {
        partitions: 0x000A_0304,
        compression_algorithm: Compression::Gzip,
        message_expiry: Some(Duration::from_micros(11)),
        max_topic_size: None,
        segment_bytes: 1 << 20,
        enforce_fsync: true,
        messages_required_to_save: 5,
        size_of_messages_required_to_save: 6,
        preallocate_segments: false,
        flush_after: Duration::from_micros(7),
        index_step: 8192,
        verify_reads: true,
    };
    let mut block = OptionsBuilder::new();
    block.push("enforce_fsync", HeaderValue::Bool(true)).unwrap();
    let options = TopicOptions::from_stored(config, &block.block()).unwrap();
    let options = options.with_legacy_retention(LegacyRetention {
        active_segment_never_expires: true,
        has_legacy_minimum_size: true,
    });
    TopicRecord { created_us: 9, name: "té".into(), options: Arc::new(options), next_group_id: 12 }
}

/// Asserts that the table for `record` in FORMAT.md lists `fields` with the same positions,
/// lengths and names.
fn assert_format_document_lists_fields(record: &str, fields: &[(FieldLayout, &str)]) {
    let document = include_str!("../../../../format/FORMAT.md");
    let marker = format!("<!-- catalog: {record} -->\n");
    let (_, section) = document.split_once(&marker).expect("the table is in the document");
    let rows: Vec<_> = section.lines().skip(2).take_while(|row| row.starts_with('|')).collect();
    let mut end = 0;
    for (row, (field, name)) in rows.iter().zip(fields) {
        let FieldLayout { position: at, len } = *field;
        let start = format!("| {at} | {len} | {name} | ");
        assert!(row.starts_with(&start), "{record}: {row} should begin {start}");
        assert_eq!(at, end, "{record}: a gap before {name}");
        end = at + len;
    }
    // Variable-length parts have no fixed position: their rows begin with "then".
    let fixed = rows.iter().filter(|row| !row.starts_with("| then |")).count();
    assert_eq!(fixed, fields.len(), "{record}");
}

#[test]
fn the_format_document_matches_the_field_positions() {
    for record in ["stream", "consumer group"] {
        assert_format_document_lists_fields(
            record,
            &[
                (stream_or_group::VERSION, "version"),
                (stream_or_group::NAME_LEN, "name_length"),
                (stream_or_group::RESERVED, "reserved"),
                (stream_or_group::CREATED_US, "created_us"),
            ],
        );
    }
    assert_format_document_lists_fields(
        "topic",
        &[
            (topic::VERSION, "version"),
            (topic::FLAGS, "flags"),
            (topic::PARTITIONS, "partitions"),
            (topic::CREATED_US, "created_us"),
            (topic::SEGMENT_BYTES, "segment_bytes"),
            (topic::MESSAGES_REQUIRED_TO_SAVE, "messages_required_to_save"),
            (topic::NAME_LEN, "name_length"),
            (topic::COMPRESSION, "compression"),
            (topic::RESERVED, "reserved"),
            (topic::BYTES_REQUIRED_TO_SAVE, "size_of_messages_required_to_save"),
            (topic::FLUSH_AFTER_US, "flush_after_us"),
            (topic::INDEX_STEP, "index_step"),
            (topic::MESSAGE_EXPIRY_US, "message_expiry_us"),
            (topic::MAX_TOPIC_SIZE, "max_topic_size"),
            (topic::NEXT_GROUP_ID, "next_group"),
            (topic::EXPLICIT_OPTIONS_LEN, "explicit_length"),
        ],
    );
    assert_format_document_lists_fields(
        "partition",
        &[
            (partition::VERSION, "version"),
            (partition::RESERVED, "reserved"),
            (partition::INCARNATION, "incarnation"),
            (partition::CREATED_US, "created_us"),
        ],
    );
}

/// The expected bytes of version 2 are written by hand, so that existing catalogs stay readable.
#[test]
fn version_two_records_encode_to_the_expected_bytes() {
    let mut topic = vec![2, 0, 5, 0, 4, 3, 10, 0];
    for number in [9_u64, 1 << 20] {
        topic.extend(number.to_le_bytes());
    }
    topic.extend([5, 0, 0, 0, 3, 2, 0, 0]);
    for number in [6_u64, 7, 8192, 11, u64::MAX] {
        topic.extend(number.to_le_bytes());
    }
    topic.extend([12, 0, 0, 0, 24, 0, 0, 0]);
    topic.extend("té".bytes());
    topic.extend([2, 13, 0, 0, 0]);
    topic.extend(b"enforce_fsync");
    topic.extend([3, 1, 0, 0, 0, 1]);
    assert_eq!(sample_topic_record().encode(), topic);
    assert_eq!(TopicRecord::decode(&topic).unwrap(), sample_topic_record());

    let mut partition = vec![2, 0, 0, 0, 0, 0, 0, 0, 0xEF, 0xBE, 0, 0, 0, 0, 0, 0];
    partition.extend(3_u64.to_le_bytes());
    let record = PartitionRecord { incarnation: 0xBEEF, created_us: 3 };
    assert_eq!(record.encode().as_slice(), partition);
    assert_eq!(PartitionRecord::decode(&partition).unwrap(), record);

    let named = [2, 0, 2, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, b'a', b'b'];
    let stream = StreamRecord { created_us: 7, name: "ab".into() };
    assert_eq!(stream.encode(), named);
    assert_eq!(StreamRecord::decode(&named).unwrap(), stream);
    let group = GroupRecord { created_us: 7, name: "ab".into(), hold: InitialHold::Nowhere };
    for (hold, partitions) in [
        (InitialHold::Everywhere, &[][..]),
        (InitialHold::Partitions([1, 258].into()), &[1, 0, 0, 0, 2, 1, 0, 0]),
    ] {
        let holding = GroupRecord { hold, ..group.clone() };
        let bytes = [&[3], &named[1..], partitions].concat();
        assert_eq!(holding.encode(), bytes);
        assert_eq!(GroupRecord::decode(&bytes).unwrap(), holding);
        assert!(GroupRecord::decode(&[&bytes[..], &[0]].concat()).is_err(), "a byte too many");
    }
    assert_eq!(
        (group.encode().as_slice(), GroupRecord::decode(&named).unwrap()),
        (&named[..], group)
    );
}

#[test]
fn invalid_records_fail_to_decode() {
    let good = sample_topic_record().encode();
    for len in 0..good.len() {
        assert!(TopicRecord::decode(&good[..len]).is_err(), "{len} bytes");
    }
    assert!(TopicRecord::decode(&[&good[..], &[0]].concat()).is_err(), "a byte too many");
    // The corrupted fields are, in order: version, flags, partition count, segment size, message
    // count, name length, compression, reserved bytes, flush time, options length, a byte of the
    // name, and an option's key.
    for (at, value) in [
        (0, 0),
        (2, 32),
        (7, 1),
        (16, 1),
        (24, 0),
        (28, 2),
        (29, 3),
        (30, 1),
        (40, 0),
        (76, 1),
        (81, 0xFF),
        (90, b'E'),
    ] {
        let mut bytes = good.clone();
        bytes[at] = value;
        let error = TopicRecord::decode(&bytes).unwrap_err();
        assert!(matches!(error, CatalogError::Damaged { .. }), "{at}: {error}");
    }
    let mut newer = good;
    newer[0] = 3;
    let error = TopicRecord::decode(&newer).unwrap_err();
    assert!(matches!(error, CatalogError::Newer { found: 3, .. }), "{error}");
    assert!(PartitionRecord::decode(&[0; 24]).is_err());
    let partition = PartitionRecord { incarnation: 1, created_us: 1 }.encode();
    assert!(PartitionRecord::decode(&[&partition[..], &[0]].concat()).is_err());
    for bytes in [&[][..], &[2, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0]] {
        assert!(StreamRecord::decode(bytes).is_err(), "no name");
        assert!(GroupRecord::decode(bytes).is_err(), "no name");
    }
}
