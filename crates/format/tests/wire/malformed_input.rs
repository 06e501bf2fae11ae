//! Tests with hostile input: truncated, bit-flipped or random. Decoders must not panic or trust
//! unchecked lengths, and accepted input must encode to the same bytes.

use corelog_format::{FormatError, OptionsBlock, UserHeaders};
use corelog_io::sim::Rng;

use super::codecs::{self, CODECS, Codec};
use super::vector_file;

/// Decodes `bytes`. Asserts that an error's position is within the input, and that accepted input
/// encodes to the same bytes.
fn decode_and_assert_round_trip(codec: &Codec, bytes: &[u8]) -> Result<(), FormatError> {
    match (codec.reencode)(bytes) {
        Ok(again) => assert_eq!(again, bytes, "{}", codec.type_name),
        Err(error) => assert!(error.at <= bytes.len() as u64, "{}: {error}", codec.type_name),
    }
    (codec.decode_to_json)(bytes).map(drop)
}

#[test]
fn truncated_input_is_rejected_unless_it_ends_between_key_value_pairs() {
    for row in vector_file::valid_non_batch_vectors().filter(|row| row.bytes.len() < 4096) {
        let codec = codecs::for_type_name(&row.type_name);
        for length in 0..row.bytes.len() {
            let result = decode_and_assert_round_trip(codec, &row.bytes[..length]);
            let whole_pairs = codec.count_consumed_bytes.is_none()
                && is_key_value_pair_boundary(&row.bytes, length);
            assert_eq!(result.is_ok(), whole_pairs, "line {}, {length} bytes", row.line_number);
        }
    }
}

/// Whether `length` is a boundary between key-value pairs of a valid block.
fn is_key_value_pair_boundary(block: &[u8], length: usize) -> bool {
    let mut at = 0;
    let mut fields = 0;
    while at < length {
        at += 5 + usize::from(block[at + 1]);
        fields += 1;
    }
    at == length && fields % 2 == 0
}

#[test]
fn decoding_a_value_from_the_start_of_a_longer_input_leaves_the_trailing_bytes() {
    for row in vector_file::valid_non_batch_vectors() {
        let Some(prefix) = codecs::for_type_name(&row.type_name).count_consumed_bytes else {
            continue;
        };
        let longer = [&row.bytes[..], &[0xff, 0, 1]].concat();
        assert_eq!(prefix(&longer), Ok(row.bytes.len()), "line {}", row.line_number);
        assert!(
            decode_and_assert_round_trip(codecs::for_type_name(&row.type_name), &longer).is_err(),
            "line {}",
            row.line_number
        );
    }
}

#[test]
fn a_flipped_bit_is_rejected_or_decodes_to_a_different_value() {
    for row in vector_file::valid_non_batch_vectors().filter(|row| row.bytes.len() < 1024) {
        let codec = codecs::for_type_name(&row.type_name);
        let original = (codec.decode_to_json)(&row.bytes).expect("a good row").to_string();
        let mut bytes = row.bytes.clone();
        for index in 0..bytes.len() {
            for flip in [1, 2, 4, 8, 16, 32, 64, 128, 255] {
                bytes[index] ^= flip;
                // Different inputs must decode to different values. Compare them as text, which
                // distinguishes -0.0 from 0.0.
                if decode_and_assert_round_trip(codec, &bytes).is_ok() {
                    let value = (codec.decode_to_json)(&bytes).expect("probed").to_string();
                    assert_ne!(value, original, "line {}, byte {index}", row.line_number);
                }
                bytes[index] ^= flip;
            }
        }
    }
}

#[test]
fn every_decoder_handles_random_bytes_without_panicking() {
    let mut random = Rng::new(0x51f3);
    let mut accepted = [0; CODECS.len()];
    for _ in 0..40_000 {
        let length = random.below(24) as usize;
        let mut bytes = random.bytes(length);
        // Small values in the first bytes are more likely to be valid kinds and lengths.
        for byte in bytes.iter_mut().take(3) {
            *byte %= 6;
        }
        for (codec, count) in CODECS.iter().zip(&mut accepted) {
            *count += u32::from(decode_and_assert_round_trip(codec, &bytes).is_ok());
        }
    }
    assert!(
        accepted.iter().all(|count| *count > 0),
        "some decoder was never reached: {accepted:?}"
    );
}

/// A simple, unoptimised implementation of the specification's rules for user headers.
fn is_valid_user_headers_block(mut bytes: &[u8], require_string_keys: bool) -> bool {
    let mut fields: Vec<(u8, &[u8])> = Vec::new();
    while !bytes.is_empty() {
        if bytes.len() < 5 {
            return false;
        }
        let length = bytes[1..5].iter().rev().fold(0, |sum, byte| sum * 256 + usize::from(*byte));
        if bytes[0] == 0 || !(1..=255).contains(&length) || bytes.len() < 5 + length {
            return false;
        }
        fields.push((bytes[0], &bytes[5..5 + length]));
        bytes = &bytes[5 + length..];
    }
    let string =
        |(kind, data): &(u8, &[u8])| *kind == 2 && String::from_utf8(data.to_vec()).is_ok();
    fields.len().is_multiple_of(2) && (!require_string_keys || fields.iter().step_by(2).all(string))
}

/// Generates a block of mostly valid fields, with occasional small errors.
fn mostly_valid_user_headers_block(random: &mut Rng) -> Vec<u8> {
    let mut bytes = Vec::new();
    for index in 0..random.below(7) {
        let length = random.below(20) as u32 + u32::from(random.below(12) != 0);
        let kind = if index % 2 == 0 { 2 } else { random.below(20) as u8 + 1 };
        let odd_kind = random.below(12) == 0;
        bytes.push(if odd_kind { random.below(3) as u8 } else { kind });
        let length_error = if random.below(16) == 0 { 1 << random.below(32) } else { 0 };
        bytes.extend((length ^ length_error).to_le_bytes());
        let text = random.below(8) != 0;
        let data = random.bytes(length as usize);
        bytes.extend(data.iter().map(|byte| if text { byte & 0x7f } else { *byte }));
    }
    if random.below(6) == 0 {
        bytes.truncate(random.below(bytes.len() as u64 + 1) as usize);
    }
    bytes
}

#[test]
fn user_header_decoders_agree_with_a_reference_implementation() {
    let mut random = Rng::new(0xb10c);
    let mut structures = 0;
    let mut typed = 0;
    for _ in 0..50_000 {
        let bytes = mostly_valid_user_headers_block(&mut random);
        let structure = UserHeaders::decode_structure(&bytes).is_ok();
        let headers = UserHeaders::decode(&bytes).is_ok();
        assert_eq!(structure, is_valid_user_headers_block(&bytes, false), "{bytes:?}");
        assert_eq!(headers, is_valid_user_headers_block(&bytes, true), "{bytes:?}");
        if let Ok(block) = OptionsBlock::decode(&bytes) {
            let keys: std::collections::HashSet<_> = block.iter().map(|(key, _)| key).collect();
            assert!(headers && keys.len() == block.len(), "{bytes:?}");
        }
        structures += u32::from(structure);
        typed += u32::from(headers);
    }
    // Both decoders must have accepted and rejected enough inputs.
    assert!((10_000..45_000).contains(&structures), "{structures}");
    assert!((5_000..structures).contains(&typed), "{typed}");
}
