//! The medium of a block device: every write and every flush is recorded, and
//! writes are answered late and out of order now and then, as disks with a queue do.

use std::io;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use corelog_io::sim::Rng;
use corelog_testkit::block::{Completion, Medium};

use super::image::Image;
use super::trace::{DeviceTrace, TraceEntry};

/// Answers that wait for others wait at most this long.
const MAX_COMPLETION_DELAY_US: u64 = 400;

/// What the device holds, and how it came to that.
#[derive(Debug)]
pub struct DeviceState {
    /// What a read finds now.
    pub image: Image,
    /// All that has happened.
    pub trace: DeviceTrace,
}

/// A record that is still being made.
#[derive(Debug, Clone)]
pub struct Recording(Arc<Mutex<DeviceState>>);

impl Recording {
    fn lock(&self) -> MutexGuard<'_, DeviceState> {
        self.0.lock().expect("nothing panics while it holds the record")
    }

    /// Where the journal stands: the number of its entries.
    pub fn position(&self) -> usize {
        self.lock().trace.entries().len()
    }

    /// Bytes written so far.
    pub fn bytes(&self) -> u64 {
        self.lock().trace.bytes()
    }

    /// What a read finds now.
    pub fn image(&self) -> Image {
        self.lock().image.clone()
    }

    /// The journal so far.
    pub fn trace(&self) -> DeviceTrace {
        self.lock().trace.clone()
    }
}

/// The medium to attach.
pub struct Recorder {
    recording: Recording,
    completions: Sender<PendingCompletion>,
}

/// A write that was carried out and is to be answered.
struct PendingCompletion {
    write: usize,
    completion: Completion,
}

impl Recorder {
    /// A device that holds `image`; `seed` draws how late writes are answered.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn new(image: Image, seed: u64) -> io::Result<(Recorder, Recording)> {
        let record = DeviceState { image, trace: DeviceTrace::default() };
        let recording = Recording(Arc::new(Mutex::new(record)));
        let (completions, waiting) = mpsc::channel();
        let thread_recording = recording.clone();
        thread::Builder::new()
            .name("answers".to_owned())
            .spawn(move || complete_writes(&thread_recording, &waiting, Rng::new(seed)))?;
        Ok((Recorder { recording: recording.clone(), completions }, recording))
    }
}

/// Answers writes until the file system has ended. What is still unanswered when a flush is read
/// was not answered before that flush was asked for: the record is exact there. The other way
/// round a flush may be credited with an answer that was given while it was on its way.
fn complete_writes(recording: &Recording, waiting: &Receiver<PendingCompletion>, mut random: Rng) {
    while let Ok(first) = waiting.recv() {
        let mut completions = vec![first];
        if random.once_in(4) {
            thread::sleep(Duration::from_micros(random.below(MAX_COMPLETION_DELAY_US)));
        }
        completions.extend(waiting.try_iter());
        while !completions.is_empty() {
            let next = random.below(completions.len() as u64) as usize;
            let PendingCompletion { write, completion } = completions.swap_remove(next);
            recording.lock().trace.push(TraceEntry::Completed { write });
            completion.complete();
        }
    }
}

impl Medium for Recorder {
    fn bytes(&self) -> u64 {
        self.recording.lock().image.len()
    }

    fn read(&self, at: u64, into: &mut [u8]) {
        self.recording.lock().image.read(at, into);
    }

    fn write(&self, at: u64, data: &[u8], completion: Completion) {
        let bytes = Bytes::copy_from_slice(data);
        let mut record = self.recording.lock();
        record.image.write(at, data);
        let write = record.trace.push(TraceEntry::Write { at, bytes });
        drop(record);
        // The thread is there until the file system has ended.
        let _ = self.completions.send(PendingCompletion { write, completion });
    }

    fn flush(&self) {
        self.recording.lock().trace.push(TraceEntry::Flush);
    }
}
