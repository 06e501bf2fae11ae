//! A real engine on a real store: a local directory, or under `scripts/test-s3.sh` an S3 server.

mod engine;
mod procedures;
mod replica;
mod restore;
mod store;
mod support;
mod upgrade;
