//! The speed of the simulated devices: limits on operations and bytes per second, as on a cloud volume, and a
//! write cache that syncs must drain. Each device serves its requests in order.

use std::path::{Path, PathBuf};

use crate::IoOp;

/// One throttle per device. The first device holds every path that is not mounted on another.
pub(super) struct Throttles(pub(super) Vec<Throttle>);

#[derive(Default)]
pub(super) struct Throttle {
    mount: PathBuf,
    /// The throughput limits, or `None` if there are none.
    pub(super) rates: Option<(u64, u64)>,
    /// Bytes per second at which a sync drains the write cache.
    pub(super) flush_rate: Option<u64>,
    pub(super) flushes_block_requests: bool,
    cached_bytes: u64,
    /// The virtual time at which all submitted requests will have been served.
    idle_at_us: u64,
    flushed_at_us: u64,
}

impl Throttles {
    pub(super) fn new() -> Self {
        Throttles(vec![Throttle::default()])
    }

    pub(super) fn mount(&mut self, mount: PathBuf, rates: (u64, u64)) {
        self.0.push(Throttle { mount, rates: Some(rates), ..Throttle::default() });
    }

    pub(super) fn device(&self, path: &Path) -> usize {
        (1..self.0.len()).rfind(|at| path.starts_with(&self.0[*at].mount)).unwrap_or(0)
    }

    /// The time from `now_us` until a new request of `bytes` is served.
    pub(super) fn delay_us(&mut self, op: IoOp, path: &Path, bytes: u64, now_us: u64) -> u64 {
        if !matches!(op, IoOp::Read | IoOp::Write | IoOp::Sync | IoOp::SyncDir) {
            return 0;
        }
        let device = self.device(path);
        let device = &mut self.0[device];
        device.idle_at_us = device.idle_at_us.max(now_us);
        if let Some((operations, bandwidth)) = device.rates {
            device.idle_at_us += (bytes * 1_000_000 / bandwidth).max(1_000_000 / operations);
        }
        match (op, device.flush_rate) {
            (IoOp::Write, Some(_)) => device.cached_bytes += bytes,
            (IoOp::Sync | IoOp::SyncDir, Some(rate)) => {
                let flush_us = std::mem::take(&mut device.cached_bytes) * 1_000_000 / rate;
                device.flushed_at_us = device.flushed_at_us.max(device.idle_at_us) + flush_us;
                if device.flushes_block_requests {
                    device.idle_at_us = device.flushed_at_us;
                }
                return device.flushed_at_us - now_us;
            }
            _ => {}
        }
        device.idle_at_us - now_us
    }
}
