//! A pseudo-terminal, for tests of what a program shows only to a person.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::wait::until;

/// What a program writes to erase the line that the cursor is in.
pub const ERASE_LINE: &str = "\r\u{1b}[2K";

/// A terminal that records all that is written to it. A program also needs `TERM` to draw on it.
#[derive(Debug)]
pub struct Terminal {
    path: PathBuf,
    /// Keeps the terminal open until [`Terminal::finish`].
    device: File,
    received: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
}

impl Terminal {
    /// Creates a terminal.
    pub fn open() -> Terminal {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = openpt(flags).expect("a terminal");
        grantpt(&master).and_then(|()| unlockpt(&master)).expect("unlocked");
        let name = ptsname(&master, Vec::new()).expect("a name");
        let path = PathBuf::from(name.into_string().expect("UTF-8"));
        let device = File::options().write(true).open(&path).expect("opened");
        let received = Arc::<Mutex<Vec<u8>>>::default();
        let mut master = File::from(master);
        let sink = Arc::clone(&received);
        let reader = thread::spawn(move || {
            let mut chunk = [0; 4096];
            // Once the other end of the terminal is closed, a read fails with EIO.
            while let Ok(len @ 1..) = master.read(&mut chunk) {
                sink.lock().expect("no panic").extend(&chunk[..len]);
            }
        });
        Terminal { path, device, received, reader }
    }

    /// The path of the device.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the device, as an output for a program.
    pub fn device(&self) -> File {
        self.device.try_clone().expect("a descriptor")
    }

    /// Waits until `accept` is true of all that was written, and returns that.
    #[track_caller]
    pub fn await_text(&self, accept: impl Fn(&str) -> bool) -> String {
        until("the text on the terminal", || text_of(&self.received), |text| accept(text))
    }

    /// Waits until every program has closed the terminal, and returns all that was written.
    pub fn finish(self) -> String {
        drop(self.device);
        self.reader.join().expect("no panic");
        text_of(&self.received)
    }
}

fn text_of(received: &Mutex<Vec<u8>>) -> String {
    String::from_utf8_lossy(&received.lock().expect("no panic")).into_owned()
}
