//! Erases the types of futures that are off the path of sends and polls.

use std::pin::Pin;

/// Moves `future` to the heap and erases its type. The caller's own future stays small. Unlike
/// with `Box::pin`, `future` and its drop glue are compiled once, and not in every code generation
/// unit that polls or drops the caller's future.
// If this were inlined, each caller would compile its own copy of the future for the vtable.
#[inline(never)]
pub(crate) fn boxed<'a, T>(
    future: impl Future<Output = T> + 'a,
) -> Pin<Box<dyn Future<Output = T> + 'a>> {
    Box::pin(future)
}
