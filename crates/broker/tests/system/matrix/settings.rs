//! Settings from the environment.

pub(crate) fn parse_env_var<T: std::str::FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("invalid {name}: {text:?}")))
}

pub(crate) fn scratch_dir() -> tempfile::TempDir {
    let parent =
        parse_env_var("CORELOG_MATRIX_DIR").unwrap_or(env!("CARGO_TARGET_TMPDIR").to_owned());
    tempfile::TempDir::with_prefix_in("matrix-", parent).unwrap()
}
