//! The power-cut harness, which runs on a real file system.
//!
//! ```text
//!   corelog-powercut write ──────► the engine ──► ext4 or XFS ──► loop device ──► recorder (FUSE)
//!     prints its acknowledgements                                                   │ every write,
//!         │ each line is tagged with the current trace position ◄───────────────────┤ completion
//!         ▼                                                                         ▼ and flush
//!      ledger ───► checker ◄── the engine ◄── ext4 or XFS ◄── loop device ◄── image after a cut
//! ```
//!
//! | module | purpose |
//! | --- | --- |
//! | [`image`] | the contents of a device |
//! | [`trace`] | a device's writes, completions and flushes, in order |
//! | [`cut`] | builds an image that a power cut at a given trace position may leave |
//! | [`recording_device`] | the device's backing store: a FUSE file that records a trace |
//! | [`device`] | the loop device on that file, and the file system on the device |
//! | [`machine`] | the harness's requirements on the host |
//! | [`plan`] | the engine, topics and load generated from a seed |
//! | [`writer`] | the process whose power is cut |
//! | [`supervisor`] | runs that process, and tags each line of its output with the trace position |
//! | [`image_check`] | runs, saves and replays the check of an image |
//! | [`verify`] | the process that opens an engine on an image and checks it |
//! | [`round`] | one recording, its power cuts, and further cuts during recovery |
//! | [`replica`] | a second workload: truncations, resets and a backup |
//! | [`stats`] | the statistics of the rounds |
//!
//! The engine and the recorder run in separate processes, because a process that serves its own
//! file system can deadlock, even while exiting.

pub mod cut;
pub mod device;
pub mod image;
pub mod image_check;
pub mod plan;
pub mod recording_device;
pub mod replica;
pub mod round;
pub mod stats;
pub mod supervisor;
pub mod trace;
pub mod verify;
pub mod writer;

pub use corelog_testkit::machine;
