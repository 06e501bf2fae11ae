//! Stops a build for any operating system but Linux. Every crate that performs I/O depends on this
//! one. Unlike `compile_error!`, a build script fails early and causes no further errors.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let system = std::env::var("CARGO_CFG_TARGET_OS").expect("cargo sets it");
    if system != "linux" {
        println!(
            "cargo::error=Corelog needs Linux, but this build is for {system}. Build it in a Linux \
             container or virtual machine."
        );
    }
}
