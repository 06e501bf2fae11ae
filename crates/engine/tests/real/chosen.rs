//! The runtime of these tests' engines.

use corelog::machine::Runtime;

pub(crate) fn runtime() -> Runtime {
    corelog_testkit::runtime_name().parse().expect("CORELOG_TEST_RUNTIME names a runtime")
}
