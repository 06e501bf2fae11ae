//! Decodes arbitrary bytes as frames and as the body of every command. No decoder may trust a
//! length or count that the input does not cover.
#![no_main]

use corelog_broker::probe::take_apart;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    take_apart(input);
});
