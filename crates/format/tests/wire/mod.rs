//! Tests every wire encoding against vectors that were derived from the specification alone, and
//! against hostile input.

mod batches;
mod builders;
mod codecs;
mod hostile;
mod json;
mod rows;
mod vectors;
