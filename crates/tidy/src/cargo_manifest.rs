//! Which crate may depend on which, and which crates may use a heavy dependency.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::finding::Finding;

/// Each workspace crate, and the workspace crates that it may depend on. Dev-dependencies are
/// unrestricted.
const ALLOWED_CRATE_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("corelog-format", &[]),
    ("corelog-io", &[]),
    ("corelog-cli", &[]),
    ("corelog-storage", &["corelog-format", "corelog-io"]),
    ("corelog-shard", &["corelog-format", "corelog-io", "corelog-storage"]),
    ("corelog-runtime", &["corelog-io"]),
    (
        "corelog",
        &["corelog-format", "corelog-io", "corelog-runtime", "corelog-storage", "corelog-shard"],
    ),
    ("corelog-tier", &["corelog-format", "corelog-io"]),
    ("corelog-cluster", &["corelog"]),
    ("corelog-dump", &["corelog-cli", "corelog-format", "corelog-io", "corelog-tier"]),
    ("corelog-sim", &["corelog-format", "corelog-io", "corelog-storage", "corelog-shard"]),
    (
        "corelog-crash",
        &["corelog", "corelog-dump", "corelog-format", "corelog-io", "corelog-testkit"],
    ),
    (
        "corelog-broker",
        &["corelog", "corelog-cli", "corelog-cluster", "corelog-format", "corelog-tier"],
    ),
    ("corelog-bench", &["corelog", "corelog-cli", "corelog-format", "corelog-io"]),
    ("corelog-peers", &["corelog", "corelog-io"]),
    ("corelog-interop", &["corelog-io", "corelog-testkit"]),
    ("corelog-testkit", &[]),
    ("corelog-tidy", &[]),
];

/// Each heavy dependency, and the crates that may declare it, even for tests.
const ALLOWED_USERS_OF_HEAVY_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("argon2", &["corelog-broker"]),
    ("async-task", &["corelog-runtime"]),
    ("aws-lc-rs", &["corelog-broker", "corelog-cluster"]),
    (
        "clap",
        &[
            "corelog-bench",
            "corelog-broker",
            "corelog-cli",
            "corelog-crash",
            "corelog-dump",
            "corelog-peers",
            "corelog-sim",
        ],
    ),
    ("clap_complete", &["corelog-cli"]),
    ("clap_mangen", &["corelog-cli"]),
    ("crossbeam-channel", &["corelog-shard"]),
    ("glommio", &["corelog-runtime", "corelog"]),
    ("hdrhistogram", &["corelog", "corelog-bench", "corelog-interop", "corelog-peers"]),
    ("hyper", &["corelog-broker"]),
    ("hyper-util", &["corelog-broker"]),
    ("indicatif", &["corelog-cli"]),
    ("io-uring", &["corelog-runtime", "corelog-bench"]),
    ("memmap2", &["corelog-bench", "corelog-dump", "corelog-peers"]),
    ("metrics", &["corelog", "corelog-broker"]),
    ("nix", &["corelog-bench", "corelog-peers"]),
    ("object_store", &["corelog-tier"]),
    // `corelog` uses it only in the example `raft_log.rs`.
    ("openraft", &["corelog", "corelog-cluster"]),
    ("pin-project-lite", &["corelog-runtime", "corelog-io", "corelog-shard"]),
    ("procfs", &["corelog-bench", "corelog-broker", "corelog-dump"]),
    ("redb", &["corelog", "corelog-broker", "corelog-dump"]),
    ("regex", &["corelog-dump"]),
    ("rustc-hash", &["corelog-shard"]),
    ("rustls", &["corelog-broker", "corelog-cluster", "corelog-interop"]),
    ("schemars", &["corelog-bench", "corelog-dump"]),
    ("toml", &["corelog-broker", "corelog-tidy"]),
    ("tracing", &["corelog", "corelog-broker", "corelog-cluster", "corelog-crash"]),
    ("twox-hash", &["corelog-format"]),
    ("xxhash-rust", &["corelog-format"]),
];

/// The dependencies that fail to build on other operating systems. There, their errors would hide
/// the message of `crates/io/build.rs`.
const LINUX_ONLY_DEPENDENCIES: &[&str] = &["fuser", "glommio", "io-uring", "seccompiler"];

fn allowlist_for_crate(
    list: &[(&str, &'static [&'static str])],
    name: &str,
) -> Option<&'static [&'static str]> {
    list.iter().find(|(key, _)| *key == name).map(|(_, values)| *values)
}

fn parse<'a>(path: &str, text: &'a str) -> DeValue<'a> {
    let table = DeTable::parse(text).unwrap_or_else(|error| panic!("{path}: {error}"));
    DeValue::Table(table.into_inner())
}

fn get_nested<'a, 'i>(value: &'a DeValue<'i>, keys: &[&str]) -> Option<&'a DeValue<'i>> {
    keys.iter().try_fold(value, |value, key| value.get(*key).map(Spanned::get_ref))
}

struct Dependency<'a> {
    name: &'a str,
    line: usize,
    is_dev: bool,
    is_renamed: bool,
}

/// The dependencies of every kind and target, and those that a workspace declares.
fn declared_dependencies<'a>(manifest: &'a DeValue<'_>, text: &str) -> Vec<Dependency<'a>> {
    let targets = get_nested(manifest, &["target"]).and_then(DeValue::as_table);
    let targets = targets.into_iter().flatten().map(|(_, target)| target.get_ref());
    let mut found = Vec::new();
    for scope in targets.chain([manifest]).chain(get_nested(manifest, &["workspace"])) {
        for kind in ["dependencies", "build-dependencies", "dev-dependencies"] {
            let table = get_nested(scope, &[kind]).and_then(DeValue::as_table);
            found.extend(table.into_iter().flatten().map(|(name, value)| Dependency {
                name: name.get_ref(),
                line: text[..name.span().start].matches('\n').count() + 1,
                is_dev: kind == "dev-dependencies",
                is_renamed: value.get_ref().get("package").is_some(),
            }));
        }
    }
    found
}

/// Checks one manifest against [`ALLOWED_CRATE_DEPENDENCIES`] and
/// [`ALLOWED_USERS_OF_HEAVY_DEPENDENCIES`].
pub(crate) fn forbidden_dependencies(path: &str, text: &str) -> Vec<Finding> {
    let manifest = parse(path, text);
    let declared = declared_dependencies(&manifest, text);
    // A renamed dependency would evade both lists.
    let renamed = declared.iter().filter(|dependency| dependency.is_renamed);
    let mut findings: Vec<_> = renamed
        .map(|d| Finding::new(path, d.line, format!("{} is renamed; use the package name", d.name)))
        .collect();
    let Some(package) = get_nested(&manifest, &["package", "name"]).and_then(DeValue::as_str)
    else {
        return findings;
    };
    // A fuzz crate may use the crate that it tests, and that crate's allowed dependencies.
    let host = package.strip_suffix("-fuzz").unwrap_or(package);
    let Some(allowed) = allowlist_for_crate(ALLOWED_CRATE_DEPENDENCIES, host) else {
        return vec![Finding::new(
            path,
            1,
            format!("add {package} to ALLOWED_CRATE_DEPENDENCIES in {}", file!()),
        )];
    };
    for Dependency { name, line, is_dev, .. } in declared {
        let is_allowed = match allowlist_for_crate(ALLOWED_CRATE_DEPENDENCIES, name) {
            Some(_) => is_dev || name == host || allowed.contains(&name),
            None => allowlist_for_crate(ALLOWED_USERS_OF_HEAVY_DEPENDENCIES, name)
                .is_none_or(|users| users.contains(&host)),
        };
        if !is_allowed {
            let what = format!("{package} may not depend on {name}; see {}", file!());
            findings.push(Finding::new(path, line, what));
        }
    }
    findings
}

/// Reports each of [`LINUX_ONLY_DEPENDENCIES`] that a package declares for all targets.
pub(crate) fn unconditional_linux_dependencies(path: &str, text: &str) -> Vec<Finding> {
    let manifest = parse(path, text);
    let tables = ["dependencies", "build-dependencies", "dev-dependencies"]
        .into_iter()
        .filter_map(|kind| get_nested(&manifest, &[kind])?.as_table());
    let names = tables.flatten().map(|(name, _)| name);
    names
        .filter(|name| LINUX_ONLY_DEPENDENCIES.contains(&name.get_ref().as_ref()))
        .map(|name| {
            let line = text[..name.span().start].matches('\n').count() + 1;
            let table = r#"target.'cfg(target_os = "linux")'"#;
            Finding::new(path, line, format!("declare {} under {table}", name.get_ref()))
        })
        .collect()
}

/// Reports a workspace member that does not inherit the workspace's lints, which include the ban on
/// unsafe code.
pub(crate) fn missing_workspace_lints(path: &str, text: &str) -> Vec<Finding> {
    let manifest = parse(path, text);
    let inherits = get_nested(&manifest, &["lints", "workspace"]).and_then(DeValue::as_bool);
    if inherits == Some(true) || manifest.get("workspace").is_some() {
        return vec![];
    }
    vec![Finding::new(path, 1, "add `[lints] workspace = true`")]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::line_numbers;

    /// The lines reported in the manifest of `corelog-{name}`. `tables` starts on line 3.
    fn reported_lines(name: &str, tables: &str) -> Vec<usize> {
        let text = format!("[package]\nname = \"corelog-{name}\"\n{tables}");
        line_numbers(&forbidden_dependencies("x/Cargo.toml", &text))
    }

    #[test]
    fn a_dependency_on_a_higher_layer_crate_is_reported() {
        assert!(reported_lines("shard", "[dependencies]\ncorelog-io.workspace = true").is_empty());
        assert!(reported_lines("io", "[dev-dependencies]\ncorelog.workspace = true").is_empty());
        for table in ["dependencies", "build-dependencies", "target.'cfg(unix)'.dependencies"] {
            assert_eq!(reported_lines("io", &format!("[{table}]\ncorelog.workspace = true")), [4]);
        }
        assert_eq!(reported_lines("io", "[dependencies.corelog]\nversion = '1'"), [3]);
        assert_eq!(reported_lines("unlisted", ""), [1]);
    }

    #[test]
    fn a_restricted_dependency_in_a_crate_not_allowed_to_use_it_is_reported() {
        assert!(reported_lines("dump", "[dependencies]\nredb = '1'\nlight = '1'").is_empty());
        assert_eq!(reported_lines("io", "[dependencies]\nredb.workspace = true"), [4]);
        assert_eq!(reported_lines("io", "[dev-dependencies]\nredb = '1'"), [4]);
    }

    #[test]
    fn a_fuzz_crate_has_the_same_restrictions_as_the_crate_it_tests() {
        let allowed = "[dependencies]\ncorelog-shard = '1'\ncorelog-io = '1'";
        assert!(reported_lines("shard-fuzz", allowed).is_empty());
        assert_eq!(reported_lines("shard-fuzz", "[dependencies]\ncorelog = '1'"), [4]);
    }

    #[test]
    fn a_renamed_dependency_is_reported() {
        assert_eq!(reported_lines("io", "[dependencies]\nlight = { package = 'redb' }"), [4]);
        assert_eq!(reported_lines("io", "[dependencies.light]\npackage = 'redb'"), [3]);
        let workspace = "[workspace.dependencies]\nlight = { package = 'redb' }";
        assert_eq!(line_numbers(&forbidden_dependencies("Cargo.toml", workspace)), [2]);
    }

    #[test]
    fn a_linux_only_dependency_for_all_targets_is_reported() {
        let lines = |table| {
            let text = format!("[{table}]\nlibc = '1'\nglommio = '1'");
            line_numbers(&unconditional_linux_dependencies("x/Cargo.toml", &text))
        };
        assert_eq!(lines("dependencies"), [3]);
        assert_eq!(lines("dev-dependencies"), [3]);
        assert!(lines(r#"target.'cfg(target_os = "linux")'.dependencies"#).is_empty());
        assert!(lines("workspace.dependencies").is_empty());
    }

    #[test]
    fn a_member_without_the_workspace_lints_is_reported() {
        let found =
            |tables| missing_workspace_lints("x/Cargo.toml", &format!("[package]\n{tables}")).len();
        assert_eq!(found("[lints]\nworkspace = true"), 0);
        assert_eq!(found("[workspace]"), 0);
        assert_eq!(found("[lints]\nworkspace = false"), 1);
        assert_eq!(found(""), 1);
    }
}
