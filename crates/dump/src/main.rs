//! The `corelog-dump` binary. The implementation is in `lib.rs`.

fn main() -> std::process::ExitCode {
    corelog_dump::main()
}
