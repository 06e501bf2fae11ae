//! Constructs inputs whose XXH3 hash is 0.

/// The first 16 bytes of XXH3's secret, as two little-endian numbers. XXH3 mixes them with the
/// first 16 bytes of the input.
pub(crate) const XXH3_SECRET_PREFIX: [u64; 2] = [0xbe4b_a423_396c_feb8, 0x1cad_21f7_2c81_017c];

/// Inverts XXH3's final avalanche step for inputs of 17 to 128 bytes, and returns the accumulator
/// that yields `hash`. Every operation in that step is invertible.
fn invert_xxh3_avalanche(hash: u64) -> u64 {
    const PRIME: u64 = 0x1656_6791_9e37_79f9;
    // Computes the inverse modulo 2^64. Each Newton iteration doubles the number of correct bits,
    // and an odd number is its own inverse modulo 8.
    let inverse =
        (0..5).fold(PRIME, |x, _| x.wrapping_mul(2_u64.wrapping_sub(PRIME.wrapping_mul(x))));
    let h = (hash ^ (hash >> 32)).wrapping_mul(inverse);
    h ^ (h >> 37)
}

/// Overwrites the 16 bytes at `at` so that `hash(bytes)` is 0.
///
/// XXH3 reads these bytes as two u64 values, XORs them with `secret`, and adds their product
/// (folded to 64 bits) to an accumulator. An accumulator of 0 gives a hash of 0. This function
/// first writes `secret` itself, which makes the product 0, and inverts the resulting hash to get
/// the sum of all other terms. It then writes two values whose product cancels that sum.
pub(crate) fn force_zero_hash(
    bytes: &mut [u8],
    at: usize,
    secret: [u64; 2],
    hash: impl Fn(&[u8]) -> u64,
) {
    let put = |bytes: &mut [u8], numbers: [u64; 2]| {
        for (i, number) in numbers.into_iter().enumerate() {
            bytes[at + 8 * i..][..8].copy_from_slice(&number.to_le_bytes());
        }
    };
    put(bytes, secret);
    let rest = invert_xxh3_avalanche(hash(bytes));
    put(bytes, [secret[0] ^ rest.wrapping_neg(), secret[1] ^ 1]);
    assert_eq!(hash(bytes), 0, "the construction holds");
}
