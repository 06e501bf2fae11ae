//! A thread that hashes passwords, one at a time: a hash costs tens of milliseconds and 19 MiB, which a
//! shard cannot spare.
//!
//! A password that was right in the last minute is recognised without hashing it again, so that many
//! clients can log in at once. That does not speed up guessing: every wrong password is hashed, and a
//! right one is answered only after all attempts before it.

use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use aws_lc_rs::hmac;

use super::failures::Failures;
use super::hash::Hasher;
use crate::root::random;
use crate::sync::lock;

/// Verified passwords are forgotten this often. Each took a hash, which bounds their number.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// An attempt that has waited this long is not checked: its client is about to give up.
const WAIT_MAX: Duration = Duration::from_secs(25);

/// The memory for hashes is released after this long without a job.
const IDLE_AFTER: Duration = Duration::from_millis(500);

type Job = Box<dyn FnOnce(&mut Checker) + Send>;

/// The way to the thread, which ends when this is dropped.
pub(crate) struct Gate {
    waiting: SyncSender<Job>,
    failures: Arc<Mutex<Failures>>,
}

/// The thread's state.
struct Checker {
    hasher: Hasher,
    failures: Arc<Mutex<Failures>>,
    /// Random, and never stored.
    key: hmac::Key,
    /// HMACs of a stored hash with its password.
    verified: HashSet<Vec<u8>>,
}

/// Why nobody looked at a login; the client may try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotHeard {
    /// Too many wait.
    Busy,
    /// Too many have failed from its address.
    Failures,
}

impl NotHeard {
    /// For the operator.
    pub(crate) const fn why(self) -> &'static str {
        match self {
            NotHeard::Busy => "too many concurrent logins",
            NotHeard::Failures => "too many failed logins from this address (failed_logins)",
        }
    }
}

impl Gate {
    /// Starts the thread. From an address, `failed_logins` may fail in a minute; `waiting_max` may wait.
    ///
    /// # Errors
    /// There is none.
    pub(crate) fn start(
        hasher: Hasher,
        failed_logins: u32,
        waiting_max: usize,
    ) -> io::Result<Gate> {
        let (waiting, jobs) = sync_channel(waiting_max);
        let failures = Arc::new(Mutex::new(Failures::new(failed_logins)));
        let key = hmac::Key::new(hmac::HMAC_SHA256, &random::<32>()?);
        let checker =
            Checker { hasher, failures: Arc::clone(&failures), key, verified: HashSet::new() };
        thread::Builder::new()
            .name("broker-logins".to_owned())
            .spawn(move || checker.run(&jobs))?;
        Ok(Gate { waiting, failures })
    }

    /// Whether `password` matches the `stored` hash. Without one, as for an unknown user, it takes as
    /// long as for a wrong password.
    ///
    /// # Errors
    /// See [`NotHeard`].
    pub(crate) async fn admits(
        &self,
        from: IpAddr,
        stored: Option<&str>,
        password: &[u8],
    ) -> Result<bool, NotHeard> {
        heard(&self.failures, from)?;
        let (stored, password) = (stored.map(str::to_owned), password.to_vec());
        self.ask(move |checker| checker.check(from, stored.as_deref(), &password)).await?
    }

    /// The hash to store for a new password.
    pub(crate) async fn hash(&self, password: &[u8]) -> Result<io::Result<String>, NotHeard> {
        let password = password.to_vec();
        self.ask(move |checker| checker.hasher.hash(&password)).await
    }

    async fn ask<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Checker) -> T + Send + 'static,
    ) -> Result<T, NotHeard> {
        let ((answer, answered), began) = (oneshot::channel(), Instant::now());
        let job = move |checker: &mut Checker| {
            if !answer.is_closed() && began.elapsed() < WAIT_MAX {
                let _ = answer.send(job(checker));
            }
        };
        self.waiting.try_send(Box::new(job)).map_err(|_| NotHeard::Busy)?;
        answered.await.map_err(|_| NotHeard::Busy)
    }
}

impl Checker {
    fn run(mut self, jobs: &Receiver<Job>) {
        let mut cleared = Instant::now();
        loop {
            let job = jobs.recv_timeout(IDLE_AFTER).or_else(|_| {
                self.hasher.release();
                jobs.recv_timeout(REMEMBERED_FOR.saturating_sub(cleared.elapsed()))
            });
            match job {
                Ok(job) => job(&mut self),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if cleared.elapsed() >= REMEMBERED_FOR {
                (self.verified, cleared) = (HashSet::new(), Instant::now());
            }
        }
    }

    fn check(
        &mut self,
        from: IpAddr,
        stored: Option<&str>,
        password: &[u8],
    ) -> Result<bool, NotHeard> {
        // Again, because the attempts before it may have used up the address's allowance.
        heard(&self.failures, from)?;
        let both = [stored.unwrap_or_default().as_bytes(), b"\n", password].concat();
        let tag = hmac::sign(&self.key, &both).as_ref().to_vec();
        let is_right = self.verified.contains(&tag) || self.hasher.verify(stored, password);
        match is_right {
            true => drop(self.verified.insert(tag)),
            false => lock(&self.failures).add(from, Instant::now()),
        }
        Ok(is_right)
    }
}

fn heard(failures: &Mutex<Failures>, from: IpAddr) -> Result<(), NotHeard> {
    lock(failures).hears(from, Instant::now()).then_some(()).ok_or(NotHeard::Failures)
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    const WAITING_MAX: usize = 64;
    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    /// A gate, and the hash of "secret".
    fn gate() -> (Gate, String) {
        let gate = Gate::start(Hasher::default(), 8, WAITING_MAX).unwrap();
        let hash = block_on(gate.hash(b"secret")).unwrap().unwrap();
        (gate, hash)
    }

    fn hashes(gate: &Gate) -> usize {
        block_on(gate.ask(|checker| checker.hasher.hashes)).unwrap()
    }

    #[test]
    fn a_right_password_is_hashed_once_and_everything_else_each_time() {
        let (gate, hash) = gate();
        let other = block_on(gate.hash(b"other")).unwrap().unwrap();
        let admits = |hash, password: &[u8]| block_on(gate.admits(HERE, hash, password)).unwrap();
        assert!((0..100).all(|_| admits(Some(&hash), b"secret")));
        assert_eq!(hashes(&gate), 3);
        for wrong in [&b""[..], b"secre", b"secreT", b"secrets", b"secrets"] {
            assert!(!admits(Some(&hash), wrong), "{wrong:?}");
        }
        assert!(!admits(Some(&other), b"secret") && !admits(None, b"secret"));
        assert_eq!(hashes(&gate), 10);
    }

    #[test]
    fn a_flood_waits_in_a_bounded_queue_and_gets_no_more_guesses() {
        let (gate, hash) = gate();
        let (resume, paused) = std::sync::mpsc::channel::<()>();
        let mut pause = Box::pin(gate.ask(move |_| paused.recv()));
        assert!(block_on(poll_once(&mut pause)).is_none());
        let guess = |_| Box::pin(gate.admits(HERE, Some(&hash), b"wrong"));
        let mut all: Vec<_> = (0..4 * WAITING_MAX).map(guess).collect();
        all.retain_mut(|attempt| block_on(poll_once(attempt)) != Some(Err(NotHeard::Busy)));
        assert!((WAITING_MAX - 1..=WAITING_MAX).contains(&all.len()), "{} wait", all.len());
        drop(resume);
        let checked = all.into_iter().map(block_on).filter(|answer| *answer == Ok(false)).count();
        assert_eq!((checked, hashes(&gate)), (8, 9));
    }

    #[test]
    fn an_address_that_guesses_is_not_heard_and_others_are() {
        let (gate, hash) = gate();
        let admits = |from, password: &[u8]| block_on(gate.admits(from, Some(&hash), password));
        for _ in 0..8 {
            assert_eq!(admits(HERE, b"guess"), Ok(false));
            assert_eq!(admits(THERE, b"secret"), Ok(true), "who has it right has failed nothing");
        }
        assert_eq!(admits(HERE, b"secret"), Err(NotHeard::Failures), "right or not, it is late");
        assert_eq!(admits(THERE, b"secret"), Ok(true));
    }
}
