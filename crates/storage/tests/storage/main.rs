
mod append;
mod common;
mod fault;
mod offsets;
mod read;
mod recover;
mod retain;
