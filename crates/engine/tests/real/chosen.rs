//! Selects the runtime for the engines in these tests.

use corelog::machine::Runtime;

pub(crate) fn runtime_under_test() -> Runtime {
    corelog_testkit::runtime_name().parse().expect("CORELOG_TEST_RUNTIME names a runtime")
}
