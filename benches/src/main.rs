//! The `corelog-bench` binary. All logic is in the library, which the micro-benchmarks share.

use std::process::ExitCode;

use corelog::machine::HugePageAlloc;

/// Puts the engine's buffers on 2 MiB pages from the start, so that the device gets each request as
/// contiguous memory.
#[global_allocator]
static ALLOCATOR: HugePageAlloc = HugePageAlloc;

fn main() -> ExitCode {
    corelog_bench::main()
}
