//! I/O buffers and their accounting.
//!
//! | file | contents |
//! | --- | --- |
//! | `buffer`, `buffer_boxes` | aligned buffers from the registered pool, and their reuse |
//! | `budget` | per-shard memory limits |
//! | `memlock` | how rings and registered buffers share the limit on locked memory |
//! | `lease` | lends buffers to other threads without copying |
//! | `huge_alloc`, `huge_pages` | places the pool on 2 MiB pages |
//! | `heap_trim` | returns free heap memory to the kernel |

pub(super) mod budget;
pub(super) mod buffer;
pub(super) mod buffer_boxes;
pub(super) mod heap_trim;
pub(super) mod huge_alloc;
pub(super) mod huge_pages;
pub(super) mod lease;
pub(super) mod memlock;
