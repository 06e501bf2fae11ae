//! Converts hex text to bytes. Accepts separators, `0x` prefixes, and runs such as `00 x 204`,
//! which the `hex` command prints.

use corelog_format::BATCH_BYTES_MAX;

/// Decodes `text`. The error is the position of the first invalid character, counted from 1.
pub(super) fn unhex(text: &[u8]) -> Result<Vec<u8>, usize> {
    let is_separator = |byte: &u8| byte.is_ascii_whitespace() || b",:".contains(byte);
    let mut next = 1;
    let words = text.split(is_separator).map(|word| {
        let position = next;
        next += word.len() + 1;
        (position, word)
    });
    let mut words = words.filter(|(_, word)| !word.is_empty());
    let mut bytes = Vec::with_capacity(text.len() / 2);
    while let Some((position, word)) = words.next() {
        match word {
            // `00 x 204` is 204 zeros.
            b"x" => {
                let byte = bytes.pop().ok_or(position)?;
                let (position, count) = words.next().ok_or(position)?;
                let count = str::from_utf8(count).ok().and_then(|count| count.parse().ok());
                let len = count.and_then(|count: usize| count.checked_add(bytes.len()));
                let len =
                    len.filter(|len| (bytes.len() + 1..=BATCH_BYTES_MAX as usize).contains(len));
                bytes.resize(len.ok_or(position)?, byte);
            }
            [b'0', b'x' | b'X', one] => bytes.push(hex_digit_value(*one).ok_or(position + 2)?),
            [b'0', b'x' | b'X', digits @ ..] if !digits.is_empty() => {
                decode_digit_pairs(digits, position + 2, &mut bytes)?;
            }
            digits => decode_digit_pairs(digits, position, &mut bytes)?,
        }
    }
    Ok(bytes)
}

fn decode_digit_pairs(
    digits: &[u8],
    first_position: usize,
    bytes: &mut Vec<u8>,
) -> Result<(), usize> {
    for (pair, position) in digits.chunks(2).zip((first_position..).step_by(2)) {
        let high = hex_digit_value(pair[0]).ok_or(position)?;
        // With an odd number of digits, the last digit is reported as the invalid character.
        let low = hex_digit_value(*pair.get(1).ok_or(position)?).ok_or(position + 1)?;
        bytes.push(high << 4 | low);
    }
    Ok(())
}

fn hex_digit_value(byte: u8) -> Option<u8> {
    char::from(byte).to_digit(16).map(|digit| digit as u8)
}

#[cfg(test)]
mod tests {
    #[test]
    fn valid_hex_is_decoded_and_errors_give_their_position() {
        let bytes = |text: &str| super::unhex(text.as_bytes());
        assert_eq!(bytes(""), Ok(vec![]));
        assert_eq!(bytes(" \t\r"), Ok(vec![]));
        assert_eq!(bytes("00fFA9"), Ok(vec![0, 255, 0xA9]));
        assert_eq!(bytes("  0a0B \r"), Ok(vec![10, 11]));
        assert_eq!(bytes("0x0a, 0xB 07 x 2"), Ok(vec![10, 11, 7, 7]));
        assert_eq!(bytes("0"), Err(1));
        assert_eq!(bytes("001"), Err(3));
        assert_eq!(bytes("00 1"), Err(4));
        assert_eq!(bytes("0x"), Err(2));
        assert_eq!(bytes("00 x 0"), Err(6));
        assert_eq!(bytes("é0"), Err(1));
        assert_eq!(bytes("0é"), Err(2));
    }
}
