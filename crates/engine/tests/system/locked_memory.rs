//! Engines under a limit on locked memory, to which some kernels charge io_uring's rings.
//!
//! The kernel counts that memory per user, and does not count it for a process with CAP_IPC_LOCK.
//! Each test therefore changes to a user of its own.

use std::path::{Path, PathBuf};

use corelog::Engine;
use corelog::machine::Runtime;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::*;

/// Like [`rerun_in_child`], as `user` with `limit_bytes` of locked memory.
fn rerun_with_limit(user: u32, limit_bytes: usize) -> Option<PathBuf> {
    let limit = format!("--memlock={limit_bytes}");
    let user = format!("--reuid={user}");
    let capabilities = ["--inh-caps=+dac_override", "--ambient-caps=+dac_override"];
    let wrapper = [&["prlimit", &limit, "setpriv", &user][..], &capabilities].concat();
    rerun_in_child(&wrapper)
}

/// Whether the kernel refuses a shard's ring under a limit of zero.
fn are_rings_charged(dir: &Path) -> bool {
    let limit = getrlimit(Resource::Memlock);
    setrlimit(Resource::Memlock, Rlimit { current: Some(0), ..limit }).unwrap();
    let is_refused = builder(dir, 1).runtime(Runtime::Ring).open().is_err();
    setrlimit(Resource::Memlock, limit).unwrap();
    is_refused
}

#[test]
fn buffer_pools_leave_the_usual_limit_to_the_rings_of_other_engines() {
    let Some(dir) = rerun_with_limit(61_001, 8 << 20) else { return };
    let open = |name: &str, shards| builder(&dir.join(name), shards).runtime(Runtime::Ring).open();
    let _with_seven_pools = open("first", 7).unwrap();
    open("second", 32).unwrap().close_blocking().unwrap();
}

#[test]
fn an_engine_reopens_at_once_although_its_closed_rings_are_still_charged() {
    let Some(dir) = rerun_with_limit(61_002, 512 << 10) else { return };
    for runtime in Runtime::ALL {
        for _ in 0..10 {
            builder(&dir, 6).runtime(runtime).open().unwrap().close_blocking().unwrap();
        }
    }
}

#[test]
fn too_many_shards_for_the_limit_get_an_error_that_names_it() {
    let Some(dir) = rerun_with_limit(61_003, 512 << 10) else { return };
    let must_fail = are_rings_charged(&dir);
    for runtime in Runtime::ALL {
        let error = builder(&dir, 16).runtime(runtime).open().err().map(|it| it.to_string());
        assert_eq!(error.is_some(), must_fail, "{runtime}: {error:?}");
        for part in ["RLIMIT_MEMLOCK", "fewer shards"] {
            assert!(error.as_ref().is_none_or(|it| it.contains(part)), "{error:?}");
        }
    }
}

#[test]
fn the_default_engine_opens_under_a_tiny_limit() {
    let Some(dir) = rerun_with_limit(61_004, 32 << 10) else { return };
    let needs_fallback = are_rings_charged(&dir);
    let engine = Engine::open(dir).unwrap();
    assert_eq!(engine.topic("shop", "orders").unwrap().append("one").wait().unwrap(), 0);
    let notice = engine.opened().runtime.fallback_notice();
    assert_eq!(notice.is_some(), needs_fallback);
    assert!(notice.is_none_or(|it| it.contains("RLIMIT_MEMLOCK is 32768")), "{notice:?}");
}
