//! Tests of the batch builder: its output, its limits, and that a rejected message leaves it
//! unchanged.

use corelog_format::{
    BATCH_BYTES_MAX, BatchBuilder, BuildError, FormatErrorKind, HeaderValue, Message,
    USER_HEADERS_BYTES_MAX, UnverifiedBatch, UserHeadersBuilder, admit,
};
use corelog_io::sim::Rng;

use super::fixtures;

#[test]
fn the_origin_timestamp_is_that_of_the_earliest_message() {
    let times = [500, 100, 4_000_000_000, 100, 300];
    let mut builder = BatchBuilder::new();
    for time in times {
        builder.push(Message::new(b"x").origin_timestamp(time)).expect("it fits");
    }
    let bytes = builder.finish().expect("five messages");
    let batch = UnverifiedBatch::new(&bytes).and_then(UnverifiedBatch::verify).expect("good");
    assert_eq!(batch.header().origin_timestamp, 100);
    let stored: Vec<u64> =
        batch.frames().map(|frame| 100 + u64::from(frame.timestamp_delta())).collect();
    assert_eq!(stored, times);
}

#[test]
fn pushed_messages_are_read_back_unchanged() {
    let typed = [("one", HeaderValue::Int8(-1)), ("two", HeaderValue::Float64(0.5))];
    let mut block = UserHeadersBuilder::new();
    block.push("three", HeaderValue::Bool(true)).expect("a good header");
    let mut builder = BatchBuilder::new();
    assert_eq!((builder.message_count(), builder.batch_length()), (0, 0));
    builder.push(Message::new(b"").id(0)).expect("it fits");
    builder.push(Message::new(b"payload").id(u128::MAX).headers(&typed)).expect("it fits");
    builder.push(Message::new(b"p").user_headers(block.headers())).expect("it fits");
    assert_eq!(builder.message_count(), 3);
    let length = builder.batch_length();
    let bytes = builder.finish().expect("three messages");
    assert_eq!(bytes.len(), length);

    let batch = UnverifiedBatch::new(&bytes).and_then(UnverifiedBatch::verify).expect("good");
    assert_eq!(batch.frames().len(), 3);
    let frames: Vec<_> = batch.frames().collect();
    assert_eq!((frames[0].id(), frames[0].payload()), (0, &b""[..]));
    assert!(frames[0].user_headers().is_empty());
    assert_eq!((frames[1].id(), frames[1].payload()), (u128::MAX, &b"payload"[..]));
    let headers: Result<Vec<_>, _> = frames[1].user_headers().iter().collect();
    assert_eq!(headers.expect("typed headers"), typed);
    assert_eq!(frames[2].user_headers(), block.headers());
    assert_eq!(frames.iter().map(|frame| frame.offset_delta()).collect::<Vec<_>>(), [0, 1, 2]);
    assert_eq!(frames.iter().map(|frame| frame.bytes().len()).sum::<usize>() + 256, bytes.len());
}

/// The limit is `u32::MAX` microseconds (71.6 minutes). Tests the limit and one microsecond more.
#[test]
fn the_timestamp_span_is_limited_to_u32_max_microseconds() {
    let most = u64::from(u32::MAX);
    for (first, second) in [(0, most), (most, 0), (u64::MAX, u64::MAX - most)] {
        let mut builder = BatchBuilder::new();
        builder.push(Message::new(b"a").origin_timestamp(first)).expect("it fits");
        let beyond = if second > first { second + 1 } else { second.wrapping_sub(1) };
        if first != most {
            let error = builder.push(Message::new(b"b").origin_timestamp(beyond));
            assert_eq!(error, Err(BuildError::SpanTooLong { span_us: most + 1, max_us: most }));
        }
        builder.push(Message::new(b"c").origin_timestamp(second)).expect("just within");
        let bytes = builder.finish().expect("two messages");
        let batch = UnverifiedBatch::new(&bytes).and_then(UnverifiedBatch::verify).expect("good");
        let deltas: Vec<u32> = batch.frames().map(|frame| frame.timestamp_delta()).collect();
        assert_eq!(deltas, if second > first { [0, u32::MAX] } else { [u32::MAX, 0] });
    }
}

#[test]
fn an_empty_batch_is_refused() {
    let mut builder = BatchBuilder::new();
    assert_eq!(builder.finish(), Err(BuildError::Empty));
    builder.push(Message::new(b"a")).expect("it fits");
    builder.clear();
    assert_eq!(builder.finish(), Err(BuildError::Empty));
}

#[test]
fn a_batch_of_exactly_the_maximum_size_is_built_and_passes_validation() {
    let limit = BATCH_BYTES_MAX as usize;
    let payload = vec![7; limit - 256 - 48 + 1];
    let mut builder = BatchBuilder::new();
    let too_long = builder.push(Message::new(&payload));
    let bytes = BATCH_BYTES_MAX + 1;
    let max = BATCH_BYTES_MAX;
    assert_eq!(too_long, Err(BuildError::MessageTooLong { bytes, max }));

    builder.push(Message::new(&payload[1..])).expect("exactly the limit");
    let full = builder.push(Message::new(b""));
    assert_eq!(full, Err(BuildError::BatchFull { bytes: max + 48, max }));
    let bytes = builder.finish().expect("one message");
    assert_eq!(bytes.len(), limit);
    assert_eq!(admit(&bytes).expect("the limit is allowed").len(), limit);
    builder.push(Message::new(b"")).expect("the next batch is empty");
}

#[test]
fn oversized_or_malformed_user_headers_are_rejected() {
    let block = vec![0; USER_HEADERS_BYTES_MAX + 1];
    let long = ["k"; 400].map(|key| (key, HeaderValue::Raw(&[1; 255])));
    let long_key = "k".repeat(256);
    let bad_key = [("good", HeaderValue::Bool(true)), (&long_key, HeaderValue::Bool(true))];
    let refused = [
        (Message::new(b"p").user_headers_block(&block), 0, "block length"),
        (Message::new(b"p").user_headers_block(&block[..12]), 0, "key kind"),
        (Message::new(b"p").headers(&long), 0, "block length"),
        (Message::new(b"p").headers(&bad_key), 15, "key length"),
    ];
    for (message, at, field) in refused {
        let mut builder = BatchBuilder::new();
        builder.push(Message::new(b"first").origin_timestamp(5)).expect("it fits");
        let before = builder.batch_length();
        let Err(BuildError::UserHeaders(error)) = builder.push(message.origin_timestamp(1)) else {
            panic!("{field}: not refused");
        };
        assert_eq!(error.field, field);
        if field == "block length" {
            let max = USER_HEADERS_BYTES_MAX as u64;
            let found = match error.kind {
                FormatErrorKind::OutOfRange { found, max: reported, .. } if reported == max => {
                    found
                }
                FormatErrorKind::HeadersTooLong { found, .. } => found.into(),
                _ => panic!("{error}"),
            };
            assert!(found > max && found <= max + 300, "{error}");
        } else {
            assert_eq!(error.at, at);
        }
        // The builder is unchanged: the rejected message has left neither its bytes nor its earlier
        // timestamp.
        assert_eq!((builder.message_count(), builder.batch_length()), (1, before));
        let bytes = builder.finish().expect("one message");
        assert_eq!(admit(&bytes).expect("good").header().origin_timestamp, 5);
    }
}

/// Returns the text of the error with which a batch refuses `message`.
fn header_error_text(message: Message<'_>) -> String {
    match BatchBuilder::build([Message::new(b"first"), message]) {
        Err(BuildError::UserHeaders(error)) => error.to_string(),
        other => panic!("{:?}", other.map(drop)),
    }
}

#[test]
fn a_refused_header_is_named_by_its_escaped_and_truncated_key() {
    let long = "k".repeat(300);
    let wide = format!("a{}", "\u{17c}".repeat(20));
    let empty = HeaderValue::String("");
    let valid = HeaderValue::Bool(true);
    let unknown = HeaderValue::Unknown { code: 3, bytes: &[1] };
    let cases = [
        (
            "trace",
            empty,
            r#"the value of header "trace" has 0 bytes, but must have 1 to 255"#.into(),
        ),
        (
            "trace",
            HeaderValue::String(&long),
            r#"the value of header "trace" has 300 bytes"#.into(),
        ),
        ("trace", unknown, r#"the value of header "trace" is of unknown kind 3"#.into()),
        ("", valid, r#"the key of header "" has 0 bytes"#.into()),
        (&long, valid, format!(r#"the key of header "{}"... has 300 bytes"#, &long[..26])),
        (&long[..26], empty, format!(r#"the value of header "{}" has"#, &long[..26])),
        (&wide, empty, format!(r#"the value of header "{}"... has"#, &wide[..25])),
        ("a\n\x1b\"\0", empty, r#"the value of header "a\n\u{1b}\"\0" has"#.into()),
    ];
    for (key, value, expected) in cases {
        let text = header_error_text(Message::new(b"p").headers(&[("good", valid), (key, value)]));
        assert!(text.starts_with(&expected), "{text}");
        assert_eq!(UserHeadersBuilder::new().push(key, value).unwrap_err().to_string(), text);
    }
    assert_eq!(size_of::<FormatErrorKind>(), 32, "the key must not enlarge every error");
}

#[test]
fn the_first_header_beyond_the_size_limit_is_named() {
    // 500 headers of 200 bytes fill the block exactly.
    let mut headers = vec![("k", HeaderValue::Raw(&[1; 189])); 500];
    let mut block = UserHeadersBuilder::new();
    let mut extra = UserHeadersBuilder::new();
    headers.iter().for_each(|(key, value)| block.push(key, *value).expect("it fits"));
    let value = HeaderValue::Bool(true);
    headers.push(("extra", value));
    extra.push("extra", value).expect("it fits");
    let encoded = [block.headers().bytes(), extra.headers().bytes()].concat();

    let expected = r#"header "extra" does not fit: the headers need 100016 bytes (limit 100000)"#;
    assert_eq!(block.push("extra", value).unwrap_err().to_string(), expected);
    assert_eq!(header_error_text(Message::new(b"p").headers(&headers)), expected);
    assert_eq!(header_error_text(Message::new(b"p").user_headers_block(&encoded)), expected);
}

#[test]
fn a_header_of_an_encoded_block_is_named_if_its_key_is_readable() {
    let text = |header: &[u8]| {
        let block = [b"\x02\x01\0\0\0k\x03\x01\0\0\0\x01", header].concat();
        header_error_text(Message::new(b"p").user_headers_block(&block))
    };
    assert_eq!(
        text(b"\x02\x02\0\0\0id\x02\0\0\0\0"),
        r#"the value of header "id" has 0 bytes, but must have 1 to 255"#
    );
    assert_eq!(text(b"\x02\0\0\0\0"), "key length at byte 13: 0 is outside the range 1..=255");
}

#[test]
fn a_reused_builder_produces_the_same_bytes_as_a_new_one() {
    let mut reused = BatchBuilder::with_capacity(1 << 16);
    let mut out = Vec::new();
    for seed in 1..40 {
        let expected = fixtures::random_batch(&mut Rng::new(seed), 30);
        let batch = UnverifiedBatch::new(&expected).and_then(UnverifiedBatch::verify);
        let batch = batch.expect("a good batch");
        for frame in batch.frames() {
            let origin = batch.header().origin_timestamp + u64::from(frame.timestamp_delta());
            let message = Message::new(frame.payload()).id(frame.id()).origin_timestamp(origin);
            reused.push(message.user_headers(frame.user_headers())).expect("it fits");
        }
        reused.finish_into(&mut out).expect("not empty");
        assert_eq!(out, expected, "seed {seed}");
    }
}

#[test]
fn build_preallocates_and_releases_excess_capacity() {
    let payload = [1; 5000];
    let alike = BatchBuilder::build(payload.chunks(100).map(Message::new)).unwrap();
    assert_eq!(alike.capacity(), alike.len());
    let rest = payload.chunks(1).map(Message::new);
    let uneven = BatchBuilder::build([Message::new(&payload)].into_iter().chain(rest)).unwrap();
    assert!(uneven.capacity() <= 2 * uneven.len(), "{}", uneven.capacity());
}
