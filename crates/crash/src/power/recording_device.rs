//! The backing store of a block device. It records every write and flush, and sometimes completes
//! writes late and out of order, like a disk with a command queue.

use std::io;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use corelog_io::sim::Rng;
use corelog_testkit::block::{DeviceBackend, PendingWriteReply};

use super::image::DiskImage;
use super::trace::{DeviceTrace, TraceEntry};

/// The longest that a completion is held back, so that later ones can overtake it.
const MAX_COMPLETION_DELAY_US: u64 = 400;

/// The device's contents, and the trace that produced them.
#[derive(Debug)]
pub struct DeviceState {
    /// The current contents, including unflushed writes.
    pub image: DiskImage,
    /// All events so far.
    pub trace: DeviceTrace,
}

/// A shared handle to the state of a device that is being recorded.
#[derive(Debug, Clone)]
pub struct DeviceRecording(Arc<Mutex<DeviceState>>);

impl DeviceRecording {
    fn lock(&self) -> MutexGuard<'_, DeviceState> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Returns the current position in the trace: the number of its entries.
    pub fn trace_position(&self) -> usize {
        self.lock().trace.entries().len()
    }

    /// Returns the number of bytes written so far.
    pub fn bytes_written(&self) -> u64 {
        self.lock().trace.bytes_written()
    }

    /// Returns the current contents, including unflushed writes.
    pub fn image(&self) -> DiskImage {
        self.lock().image.clone()
    }

    /// Returns a copy of the trace so far.
    pub fn trace(&self) -> DeviceTrace {
        self.lock().trace.clone()
    }
}

/// A block device medium that records all writes and flushes.
pub struct RecordingDevice {
    recording: DeviceRecording,
    completions: Sender<PendingCompletion>,
}

/// A write that has been applied to the image, but not yet reported as complete.
struct PendingCompletion {
    write_index_in_trace: usize,
    completion: PendingWriteReply,
}

impl RecordingDevice {
    /// Creates a device that holds `image`. `seed` determines the delays and order of write
    /// completions.
    ///
    /// # Errors
    /// The completion thread cannot be started.
    pub fn new(image: DiskImage, seed: u64) -> io::Result<(RecordingDevice, DeviceRecording)> {
        let record = DeviceState { image, trace: DeviceTrace::default() };
        let recording = DeviceRecording(Arc::new(Mutex::new(record)));
        let (completions, waiting) = mpsc::channel();
        let thread_recording = recording.clone();
        thread::Builder::new()
            .name("answers".to_owned())
            .spawn(move || complete_writes(&thread_recording, &waiting, Rng::new(seed)))?;
        Ok((RecordingDevice { recording: recording.clone(), completions }, recording))
    }
}

/// Completes writes until the recorder is dropped.
///
/// The trace records a flush when it reaches the recorder, slightly after the kernel submitted it.
/// A write that completes between these two moments counts as flushed, although the flush need not
/// cover it. The opposite error cannot happen: a write that the trace shows as unflushed really was
/// unflushed.
fn complete_writes(
    recording: &DeviceRecording,
    waiting: &Receiver<PendingCompletion>,
    mut random: Rng,
) {
    while let Ok(first) = waiting.recv() {
        let mut completions = vec![first];
        if random.once_in(4) {
            thread::sleep(Duration::from_micros(random.below(MAX_COMPLETION_DELAY_US)));
        }
        completions.extend(waiting.try_iter());
        while !completions.is_empty() {
            let next = random.below(completions.len() as u64) as usize;
            let PendingCompletion { write_index_in_trace: write, completion } =
                completions.swap_remove(next);
            recording.lock().trace.push(TraceEntry::WriteCompleted { write_entry_index: write });
            completion.complete();
        }
    }
}

impl DeviceBackend for RecordingDevice {
    fn capacity_bytes(&self) -> u64 {
        self.recording.lock().image.len()
    }

    fn read(&self, at: u64, into: &mut [u8]) {
        self.recording.lock().image.read(at, into);
    }

    fn write(&self, at: u64, data: &[u8], completion: PendingWriteReply) {
        let bytes = Bytes::copy_from_slice(data);
        let mut record = self.recording.lock();
        record.image.write(at, data);
        let write = record.trace.push(TraceEntry::Write { device_position: at, bytes });
        drop(record);
        // The send cannot fail: the completion thread runs until the recorder is dropped.
        let _ =
            self.completions.send(PendingCompletion { write_index_in_trace: write, completion });
    }

    fn flush(&self) {
        self.recording.lock().trace.push(TraceEntry::Flush);
    }
}
