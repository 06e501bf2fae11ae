//! A thread that hashes passwords, one at a time: a hash costs tens of milliseconds and 19 MiB,
//! which a shard cannot spare.
//!
//! A password that was verified in the last minute is recognised without hashing it again, so that
//! many clients can log in at once. That does not speed up guessing: every wrong password is
//! hashed, and a correct one is accepted only after all earlier attempts have been checked.

use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use aws_lc_rs::hmac;

use super::hash::Hasher;
use super::login_rate_limit::LoginRateLimiter;
use crate::root_user::random_bytes;
use crate::sync::lock;

/// The cache of verified passwords is cleared at this interval. The cache needs no size limit,
/// because adding an entry takes one slow hash computation, and only so many fit in the interval.
const CACHE_CLEAR_INTERVAL: Duration = Duration::from_secs(60);

/// An attempt that has waited this long is not checked: its client is about to give up.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(25);

/// The hashing memory is released after this long without a job.
const HASH_MEMORY_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

type Job = Box<dyn FnOnce(&mut HashWorker) + Send>;

/// The handle of the hashing thread, which ends when this is dropped.
pub(crate) struct Authenticator {
    queue: SyncSender<Job>,
    rate_limiter: Arc<Mutex<LoginRateLimiter>>,
}

/// The state of the hashing thread.
struct HashWorker {
    hasher: Hasher,
    rate_limiter: Arc<Mutex<LoginRateLimiter>>,
    /// The HMAC key for `verified_password_hmacs`. It is random and never stored.
    cache_hmac_key: hmac::Key,
    /// The cache of verified passwords, as HMACs of the stored hash and the password.
    verified_password_hmacs: HashSet<Vec<u8>>,
}

/// Why a login was rejected without checking its password. The client may retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ThrottleReason {
    /// Too many logins are queued.
    Busy,
    /// Too many logins from this address have failed.
    TooManyFailures,
}

impl ThrottleReason {
    /// The reason, for the log.
    pub(crate) const fn message(self) -> &'static str {
        match self {
            ThrottleReason::Busy => "too many concurrent logins",
            ThrottleReason::TooManyFailures => {
                "too many failed logins from this address (failed_logins)"
            }
        }
    }
}

impl Authenticator {
    /// Starts the thread. Each address may fail `failed_logins` times per minute, and up to
    /// `waiting_max` jobs may be queued.
    ///
    /// # Errors
    /// The thread or its random key cannot be created.
    pub(crate) fn start(
        hasher: Hasher,
        failed_logins: u32,
        waiting_max: usize,
    ) -> io::Result<Authenticator> {
        let (queue, jobs) = sync_channel(waiting_max);
        let rate_limiter = Arc::new(Mutex::new(LoginRateLimiter::new(failed_logins)));
        let key = hmac::Key::new(hmac::HMAC_SHA256, &random_bytes::<32>()?);
        let worker = HashWorker {
            hasher,
            rate_limiter: Arc::clone(&rate_limiter),
            cache_hmac_key: key,
            verified_password_hmacs: HashSet::new(),
        };
        thread::Builder::new().name("broker-logins".to_owned()).spawn(move || worker.run(&jobs))?;
        Ok(Authenticator { queue, rate_limiter })
    }

    /// Returns whether `password` matches the `stored` hash. Without a hash, as for an unknown
    /// user, this takes as long as for a wrong password.
    ///
    /// # Errors
    /// See [`ThrottleReason`].
    pub(crate) async fn verify(
        &self,
        from: IpAddr,
        stored: Option<&str>,
        password: &[u8],
    ) -> Result<bool, ThrottleReason> {
        check_rate_limit(&self.rate_limiter, from)?;
        let stored = stored.map(str::to_owned);
        let password = password.to_vec();
        self.submit(move |worker| worker.verify_password(from, stored.as_deref(), &password))
            .await?
    }

    /// The hash to store for a new password.
    pub(crate) async fn hash(&self, password: &[u8]) -> Result<io::Result<String>, ThrottleReason> {
        let password = password.to_vec();
        self.submit(move |worker| worker.hasher.hash(&password)).await
    }

    async fn submit<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut HashWorker) -> T + Send + 'static,
    ) -> Result<T, ThrottleReason> {
        let (sender, receiver) = oneshot::channel();
        let began = Instant::now();
        let job = move |worker: &mut HashWorker| {
            if !sender.is_closed() && began.elapsed() < QUEUE_TIMEOUT {
                let _ = sender.send(job(worker));
            }
        };
        self.queue.try_send(Box::new(job)).map_err(|_| ThrottleReason::Busy)?;
        receiver.await.map_err(|_| ThrottleReason::Busy)
    }
}

impl HashWorker {
    fn run(mut self, jobs: &Receiver<Job>) {
        let mut cleared = Instant::now();
        loop {
            let job = jobs.recv_timeout(HASH_MEMORY_IDLE_TIMEOUT).or_else(|_| {
                self.hasher.release_memory();
                jobs.recv_timeout(CACHE_CLEAR_INTERVAL.saturating_sub(cleared.elapsed()))
            });
            match job {
                Ok(job) => job(&mut self),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if cleared.elapsed() >= CACHE_CLEAR_INTERVAL {
                (self.verified_password_hmacs, cleared) = (HashSet::new(), Instant::now());
            }
        }
    }

    fn verify_password(
        &mut self,
        from: IpAddr,
        stored: Option<&str>,
        password: &[u8],
    ) -> Result<bool, ThrottleReason> {
        // Check the rate limit again, because earlier queued attempts may have used up the
        // address's allowance.
        check_rate_limit(&self.rate_limiter, from)?;
        let both = [stored.unwrap_or_default().as_bytes(), b"\n", password].concat();
        let tag = hmac::sign(&self.cache_hmac_key, &both).as_ref().to_vec();
        let is_correct =
            self.verified_password_hmacs.contains(&tag) || self.hasher.verify(stored, password);
        match is_correct {
            true => drop(self.verified_password_hmacs.insert(tag)),
            false => lock(&self.rate_limiter).record_failure(from, Instant::now()),
        }
        Ok(is_correct)
    }
}

fn check_rate_limit(
    failures: &Mutex<LoginRateLimiter>,
    from: IpAddr,
) -> Result<(), ThrottleReason> {
    lock(failures).allows(from, Instant::now()).then_some(()).ok_or(ThrottleReason::TooManyFailures)
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    const QUEUED_LOGINS_MAX: usize = 64;
    const LOCAL_ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const OTHER_ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    /// Returns an authenticator, and the hash of "secret".
    fn start_authenticator() -> (Authenticator, String) {
        let authenticator = Authenticator::start(Hasher::default(), 8, QUEUED_LOGINS_MAX).unwrap();
        let hash = block_on(authenticator.hash(b"secret")).unwrap().unwrap();
        (authenticator, hash)
    }

    fn hash_count(authenticator: &Authenticator) -> usize {
        block_on(authenticator.submit(|worker| worker.hasher.hash_count)).unwrap()
    }

    #[test]
    fn a_correct_password_is_hashed_once_and_a_wrong_one_every_time() {
        let (authenticator, hash) = start_authenticator();
        let other = block_on(authenticator.hash(b"other")).unwrap().unwrap();
        let admits = |hash, password: &[u8]| {
            block_on(authenticator.verify(LOCAL_ADDRESS, hash, password)).unwrap()
        };
        assert!((0..100).all(|_| admits(Some(&hash), b"secret")));
        assert_eq!(hash_count(&authenticator), 3);
        for wrong in [&b""[..], b"secre", b"secreT", b"secrets", b"secrets"] {
            assert!(!admits(Some(&hash), wrong), "{wrong:?}");
        }
        assert!(!admits(Some(&other), b"secret") && !admits(None, b"secret"));
        assert_eq!(hash_count(&authenticator), 10);
    }

    #[test]
    fn a_login_flood_is_bounded_by_the_queue_and_the_rate_limit() {
        let (authenticator, hash) = start_authenticator();
        let (resume, paused) = std::sync::mpsc::channel::<()>();
        let mut pause = Box::pin(authenticator.submit(move |_| paused.recv()));
        assert!(block_on(poll_once(&mut pause)).is_none());
        let guess = |_| Box::pin(authenticator.verify(LOCAL_ADDRESS, Some(&hash), b"wrong"));
        let mut all: Vec<_> = (0..4 * QUEUED_LOGINS_MAX).map(guess).collect();
        all.retain_mut(|attempt| block_on(poll_once(attempt)) != Some(Err(ThrottleReason::Busy)));
        assert!(
            (QUEUED_LOGINS_MAX - 1..=QUEUED_LOGINS_MAX).contains(&all.len()),
            "{} wait",
            all.len()
        );
        drop(resume);
        let checked = all.into_iter().map(block_on).filter(|result| *result == Ok(false)).count();
        assert_eq!((checked, hash_count(&authenticator)), (8, 9));
    }

    #[test]
    fn only_the_address_with_failed_logins_is_throttled() {
        let (authenticator, hash) = start_authenticator();
        let admits =
            |from, password: &[u8]| block_on(authenticator.verify(from, Some(&hash), password));
        for _ in 0..8 {
            assert_eq!(admits(LOCAL_ADDRESS, b"guess"), Ok(false));
            assert_eq!(
                admits(OTHER_ADDRESS, b"secret"),
                Ok(true),
                "successful logins are not rate limited"
            );
        }
        assert_eq!(
            admits(LOCAL_ADDRESS, b"secret"),
            Err(ThrottleReason::TooManyFailures),
            "even the correct password is throttled"
        );
        assert_eq!(admits(OTHER_ADDRESS, b"secret"), Ok(true));
    }
}
