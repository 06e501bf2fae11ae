//! Selects the runtime for all engines in this process. It is chosen once, by the program's
//! `--runtime` flag or by an environment variable.

use std::sync::OnceLock;

use corelog::machine::Runtime;

/// The environment variable that selects the runtime if no flag does. Only test code reads it,
/// never the engine.
const RUNTIME_ENV_VAR: &str = "CORELOG_TEST_RUNTIME";

static CHOSEN_RUNTIME: OnceLock<Runtime> = OnceLock::new();

/// The `--runtime` flag of a program.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct RuntimeFlag {
    /// Runtime: `glommio`, `ring` or `epoll` [default: the engine's default]
    #[arg(long, global = true)]
    runtime: Option<Runtime>,
}

impl RuntimeFlag {
    /// Selects the runtime for all engines in this process, if the flag was given.
    ///
    /// # Panics
    ///
    /// If a runtime has already been chosen.
    pub fn apply(self) {
        if let Some(runtime) = self.runtime {
            CHOSEN_RUNTIME.set(runtime).expect("a process has one runtime");
        }
    }
}

/// Returns the runtime for this process's engines.
///
/// # Panics
///
/// If the environment variable names an unknown runtime.
pub fn chosen() -> Runtime {
    *CHOSEN_RUNTIME.get_or_init(|| match std::env::var(RUNTIME_ENV_VAR) {
        Ok(word) => word.parse().unwrap_or_else(|error| panic!("{RUNTIME_ENV_VAR}: {error}")),
        Err(_) => Runtime::best_available(),
    })
}

/// Returns the `--runtime` flag that makes a child process use the same runtime.
pub fn command_line_flag() -> String {
    format!("--runtime={}", chosen())
}
