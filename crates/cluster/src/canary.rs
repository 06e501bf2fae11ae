//! Deliberate bugs that can be switched on, to check that the fault-injection tests detect them.

/// True if the feature `canary` is on and `CORELOG_CANARY` names `bug`.
pub(crate) fn is_enabled(bug: &str) -> bool {
    cfg!(feature = "canary") && std::env::var_os("CORELOG_CANARY").is_some_and(|name| name == bug)
}
