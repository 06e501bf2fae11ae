//! Sets `CORELOG_VERSION`, for `--version`, and `CORELOG_COMMIT` if the commit is known.

use std::process::Command;
use std::{env, fs};

fn main() {
    println!("cargo::rerun-if-env-changed=CORELOG_COMMIT");
    let given = env::var("CORELOG_COMMIT").ok().filter(|commit| !commit.is_empty());
    let mut version = env!("CARGO_PKG_VERSION").to_owned();
    if let Some(commit) =
        given.or_else(commit_hash_from_cargo_package).or_else(commit_hash_from_git)
    {
        println!("cargo::rustc-env=CORELOG_COMMIT={commit}");
        version += &format!(" ({commit})");
    }
    println!("cargo::rustc-env=CORELOG_VERSION={version}");
}

/// The commit that `cargo package` recorded.
fn commit_hash_from_cargo_package() -> Option<String> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let commit = info.split_once(r#""sha1": ""#)?.1.get(..12)?;
    Some(commit.to_owned() + if info.contains(r#""dirty": true"#) { "-dirty" } else { "" })
}

/// Returns the commit of this checkout. Debug builds omit it, because otherwise every commit would
/// trigger a rebuild.
fn commit_hash_from_git() -> Option<String> {
    env::var("PROFILE").ok().filter(|profile| profile == "release")?;
    let root = git(&["rev-parse", "--show-toplevel"])?;
    // A copy inside another project's repository must not report that project's commit.
    let manifest = fs::read_to_string(format!("{root}/crates/engine/Cargo.toml")).ok()?;
    manifest.find(r#"name = "corelog""#)?;
    let crates = fs::read_dir(format!("{root}/crates")).ok()?.flatten();
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    let packages = crates.map(|it| it.path()).chain([format!("{root}/benches").into()]);
    let watched = packages.map(|it| it.join("src")).chain([log.into()]);
    for path in watched.filter(|path| path.exists()) {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    git(&["describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let text = text.trim();
    (output.status.success() && !text.is_empty()).then(|| text.to_owned())
}
