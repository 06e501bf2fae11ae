//! Tests of options blocks, including comparisons with recorded responses of the Iggy server.

use corelog_format::{HeaderValue, OptionsBlock, OptionsBuilder};

use super::*;

fn options_block(pairs: &[(&str, HeaderValue<'_>)]) -> OptionsBuilder {
    let mut block = OptionsBuilder::new();
    for (key, value) in pairs {
        block.push(key, *value).unwrap();
    }
    block
}

fn decode_hex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

/// The expected blocks come from recorded responses of Iggy 0.11 to two `CreateTopic` requests
/// (connections 0 and 2 of the `iggy-0.11` test vectors) and one `UpdateTopic` (connection 12).
#[test]
fn encoded_topic_options_match_the_iggy_servers_responses() {
    const COMPRESSION_OPTION_HEX: &str =
        "0215000000636f6d7072657373696f6e5f616c676f726974686d02040000006e6f6e65";
    const FSYNC_OPTION_HEX: &str = "020d000000656e666f7263655f6673796e63030100000000";
    const MAX_SIZE_OPTION_HEX: &str =
        "020e0000006d61785f746f7069635f73697a650c08000000ffffffffffffffff";
    const EXPIRY_OPTION_HEX: &str =
        "020e0000006d6573736167655f6578706972790c08000000ffffffffffffffff";
    const FLUSH_MESSAGES_OPTION_HEX: &str =
        "02190000006d657373616765735f72657175697265645f746f5f736176650b040000000004000002";
    const PREALLOCATE_OPTION_HEX: &str =
        "14000000707265616c6c6f636174655f7365676d656e7473030100000000";
    const SEGMENT_SIZE_OPTION_HEX: &str =
        "020c0000007365676d656e745f73697a650c080000000000004000000000";
    const FLUSH_BYTES_OPTION_HEX: &str = "022100000073697a655f6f665f6d657373616765735f72657175697265645f746f5f736176\
                         650c080000000000100000000000";
    let plain = TopicOptions::resolve(2, &OptionsBuilder::new().block()).unwrap();
    assert_eq!(plain.explicit(), b"");
    let all = [
        COMPRESSION_OPTION_HEX,
        FSYNC_OPTION_HEX,
        MAX_SIZE_OPTION_HEX,
        EXPIRY_OPTION_HEX,
        FLUSH_MESSAGES_OPTION_HEX,
        PREALLOCATE_OPTION_HEX,
        SEGMENT_SIZE_OPTION_HEX,
        FLUSH_BYTES_OPTION_HEX,
    ];
    assert_eq!(plain.derived(), decode_hex(&all.concat()));

    let nothing = options_block(&[("max_topic_size", HeaderValue::Uint64(0))]);
    let nothing = TopicOptions::resolve(2, &nothing.block()).unwrap();
    assert_eq!(nothing, plain, "0 is as if its key was not there");

    let requested = options_block(&[
        ("message_expiry", HeaderValue::Uint64(86_400_000_000)),
        ("segment_size", HeaderValue::String("1MiB")),
    ]);
    let created = TopicOptions::resolve(3, &requested.block()).unwrap();
    let expiry = "020e0000006d6573736167655f6578706972790c080000000060d71d14000000";
    let segment = "020c0000007365676d656e745f73697a650c080000000000100000000000";
    assert_eq!(created.explicit(), decode_hex(&[expiry, segment].concat()));
    let rest = [
        COMPRESSION_OPTION_HEX,
        FSYNC_OPTION_HEX,
        MAX_SIZE_OPTION_HEX,
        FLUSH_MESSAGES_OPTION_HEX,
        PREALLOCATE_OPTION_HEX,
        FLUSH_BYTES_OPTION_HEX,
    ];
    assert_eq!(created.derived(), decode_hex(&rest.concat()));
    assert_eq!(created.config().message_expiry, Some(Duration::from_secs(86_400)));
    assert_eq!(created.config().segment_bytes, 1 << 20);

    let patch = options_block(&[
        ("compression_algorithm", HeaderValue::String("none")),
        ("max_topic_size", HeaderValue::Uint64(0)),
        ("message_expiry", HeaderValue::Uint64(172_800_000_000)),
    ]);
    let updated = created.patched(&patch.block()).unwrap();
    assert_eq!(updated.config().message_expiry, Some(Duration::from_secs(172_800)));
    assert_eq!(updated.config().max_topic_size, None, "0 keeps the effective value");
    let zero = "020e0000006d61785f746f7069635f73697a650c080000000000000000000000";
    let expiry = "020e0000006d6573736167655f6578706972790c0800000000c0ae3b28000000";
    assert_eq!(
        updated.explicit(),
        decode_hex(&[COMPRESSION_OPTION_HEX, zero, expiry, segment].concat())
    );
}

#[test]
fn topic_creation_canonicalises_option_values_but_an_update_keeps_them_as_sent() {
    let requested = options_block(&[("max_topic_size", HeaderValue::String("2 GiB"))]);
    let created = TopicOptions::resolve(1, &requested.block()).unwrap();
    let stored = created.explicit();
    let stored = OptionsBlock::decode(&stored).unwrap();
    assert_eq!(stored.get("max_topic_size"), Some(HeaderValue::Uint64(2 << 30)));
    let updated = created.patched(&requested.block()).unwrap();
    let stored = updated.explicit();
    let stored = OptionsBlock::decode(&stored).unwrap();
    assert_eq!(stored.get("max_topic_size"), Some(HeaderValue::String("2 GiB")));
    assert_eq!(updated.config(), created.config());
}

#[test]
fn options_round_trip_through_their_stored_form() {
    let requested = options_block(&[
        ("preallocate_segments", HeaderValue::Bool(true)),
        ("message_expiry", HeaderValue::String("1h")),
    ]);
    let created = TopicOptions::resolve(5, &requested.block()).unwrap();
    let explicit = created.explicit();
    let explicit = OptionsBlock::decode(&explicit).unwrap();
    assert_eq!(TopicOptions::from_stored(created.config().clone(), &explicit), Some(created));
    let strange = options_block(&[("colour", HeaderValue::Bool(true))]);
    assert_eq!(TopicOptions::from_stored(TopicConfig::default(), &strange.block()), None);
}

#[test]
fn errors_identify_the_invalid_option() {
    let resolve = |partitions, pairs: &[(&str, HeaderValue<'_>)]| {
        TopicOptions::resolve(partitions, &options_block(pairs).block()).unwrap_err()
    };
    let unknown = resolve(1, &[("Segment_size", HeaderValue::Uint64(0))]);
    assert_eq!(unknown, OptionError::Unknown { key: "Segment_size".to_owned() });
    let value = resolve(1, &[("segment_size", HeaderValue::Uint64(511))]);
    assert!(matches!(value, OptionError::Value { key: "segment_size", .. }), "{value}");
    assert!(value.to_string().contains("511") && value.to_string().contains("512"), "{value}");
    let size = resolve(1, &[("max_topic_size", HeaderValue::Uint64(1 << 20))]);
    assert!(matches!(size, OptionError::TopicSize { segment_size: 0x4000_0000, .. }), "{size}");
    let preallocate = ("preallocate_segments", HeaderValue::Bool(true));
    let ahead = resolve(65, &[preallocate]);
    assert!(matches!(ahead, OptionError::Preallocation { partitions: 65, .. }), "{ahead}");
    TopicOptions::resolve(64, &options_block(&[preallocate]).block()).unwrap();

    let topic = TopicOptions::from(TopicConfig::default());
    let fixed =
        topic.patched(&options_block(&[("segment_size", HeaderValue::Uint64(1 << 20))]).block());
    assert_eq!(fixed.unwrap_err(), OptionError::Fixed { key: "segment_size" });
    let small =
        topic.patched(&options_block(&[("max_topic_size", HeaderValue::Uint64(5))]).block());
    assert!(matches!(small, Err(OptionError::TopicSize { .. })));
}

#[test]
fn non_default_config_values_count_as_explicitly_set_options() {
    let config = TopicConfig {
        partitions: 7,
        enforce_fsync: true,
        message_expiry: Some(Duration::from_micros(9)),
        ..TopicConfig::default()
    };
    let options = TopicOptions::from(config.clone());
    let explicit = options.explicit();
    let keys: Vec<_> =
        OptionsBlock::decode(&explicit).unwrap().iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["enforce_fsync", "message_expiry"]);
    assert_eq!(options.config(), &config);
    assert_eq!(TopicConfig::new(7, &config.log_config()).log_config(), config.log_config());
}

#[test]
fn validating_a_config_names_the_out_of_range_option() {
    let check = |config: TopicConfig| config.validate().unwrap_err().to_string();
    let default = TopicConfig::default;
    for (config, key) in [
        (TopicConfig { message_expiry: Some(Duration::ZERO), ..default() }, "message_expiry"),
        (
            TopicConfig { message_expiry: Some(Duration::from_nanos(1_500)), ..default() },
            "message_expiry",
        ),
        (TopicConfig { message_expiry: Some(Duration::MAX), ..default() }, "message_expiry"),
        (TopicConfig { max_topic_size: Some(0), ..default() }, "max_topic_size"),
        (TopicConfig { segment_bytes: 1000, ..default() }, "segment_size"),
        (TopicConfig { messages_required_to_save: 0, ..default() }, "messages_required_to_save"),
        (
            TopicConfig { size_of_messages_required_to_save: 0, ..default() },
            "size_of_messages_required_to_save",
        ),
    ] {
        let text = check(config);
        assert!(text.contains(key), "{text}");
    }
    default().validate().unwrap();
}

#[test]
fn every_topic_option_has_a_description_and_streams_and_users_have_no_options() {
    let described = describe_options(OptionScope::Topic);
    assert_eq!(
        described.iter().map(|option| option.key).collect::<Vec<_>>(),
        [
            "compression_algorithm",
            "message_expiry",
            "max_topic_size",
            "segment_size",
            "enforce_fsync",
            "messages_required_to_save",
            "size_of_messages_required_to_save",
            "preallocate_segments",
        ]
    );
    let kinds: Vec<_> = described.iter().map(|option| option.kind.code()).collect();
    assert_eq!(kinds, [2, 12, 12, 12, 3, 11, 12, 3]);
    let updatable: Vec<_> = described.iter().filter(|o| o.updatable).map(|o| o.key).collect();
    assert_eq!(updatable, ["compression_algorithm", "message_expiry", "max_topic_size"]);
    assert!(describe_options(OptionScope::Stream).is_empty());
    assert!(describe_options(OptionScope::User).is_empty());
}

/// Tests each numeric option at and beyond its bounds. The error for a rejected value must name the
/// key and the value (CFG-1 in `crates/storage/tests/known-failures.md`).
#[test]
fn numeric_options_are_accepted_only_within_their_bounds() {
    let values = [0, 1, 511, 4_095, 4_097, 1 << 20, (1 << 20) + 512, 1 << 30, (1 << 30) + 512];
    let beyond = [u64::from(u32::MAX) + 1, u64::MAX - 1, u64::MAX, (1 << 20) - 1, (1 << 20) + 1];
    let all = values.into_iter().chain(beyond);
    type IsAllowed = fn(u64) -> bool;
    let options: [(&str, IsAllowed); 4] = [
        ("message_expiry", |_| true),
        // The limit must be at least the segment size, which is 1 GiB here.
        ("max_topic_size", |v| v == 0 || v >= 1 << 30),
        ("segment_size", |v| v == 0 || v % 512 == 0 && (1 << 20..=1 << 30).contains(&v)),
        ("size_of_messages_required_to_save", |v| v <= 1 << 30),
    ];
    for value in all {
        for (key, fits) in options {
            let requested = options_block(&[(key, HeaderValue::Uint64(value))]);
            match TopicOptions::resolve(1, &requested.block()) {
                Ok(options) => {
                    assert!(fits(value), "{key} = {value}");
                    options.config().validate().unwrap_or_else(|e| panic!("{key} = {value}: {e}"));
                    options.config().log_config().validate().unwrap();
                }
                Err(error) => {
                    assert!(!fits(value), "{key} = {value}: {error}");
                    let text = error.to_string();
                    assert!(text.contains(key) && text.contains(&value.to_string()), "{text}");
                }
            }
        }
        let Ok(messages) = u32::try_from(value) else { continue };
        let requested =
            options_block(&[("messages_required_to_save", HeaderValue::Uint32(messages))]);
        let resolved = TopicOptions::resolve(1, &requested.block());
        assert_eq!(resolved.is_ok(), (1..=16_777_216).contains(&messages), "{messages}");
        // An integer of another width has the wrong type, and is rejected.
        let wide = options_block(&[("messages_required_to_save", HeaderValue::Uint64(value))]);
        assert!(TopicOptions::resolve(1, &wide.block()).is_err());
    }
}
