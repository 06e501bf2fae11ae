//! Tests every wire encoding against vectors that were derived from the specification alone, and
//! against hostile input.

mod batches;
mod builders;
mod codecs;
mod malformed_input;
mod json;
mod vector_file;
mod vectors;
