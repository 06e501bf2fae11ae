//! Tests every wire encoding against vectors that were derived from the specification alone, and
//! against hostile input.

mod batches;
mod builders;
mod codecs;
mod json;
mod malformed_input;
mod vector_file;
mod vectors;
