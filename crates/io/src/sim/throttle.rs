//! The speed of the simulated devices: limits on operations and bytes per second, as on a cloud volume, and a
//! write cache that syncs must drain. Each device serves its requests in order.

use std::path::{Path, PathBuf};

use crate::IoOp;

/// One throttle per device. The first device holds every path that is not mounted on another.
pub(super) struct DeviceThrottles(pub(super) Vec<Throttle>);

#[derive(Default)]
pub(super) struct Throttle {
    mount_point: PathBuf,
    /// The throughput limits, or `None` if there are none.
    pub(super) ops_and_bytes_per_second: Option<(u64, u64)>,
    /// Bytes per second at which a sync drains the write cache.
    pub(super) flush_bytes_per_second: Option<u64>,
    pub(super) requests_wait_for_flush: bool,
    unflushed_bytes: u64,
    /// The virtual time at which all submitted requests will have been served.
    busy_until_us: u64,
    flushing_until_us: u64,
}

impl DeviceThrottles {
    pub(super) fn new() -> Self {
        DeviceThrottles(vec![Throttle::default()])
    }

    pub(super) fn add_device(&mut self, mount: PathBuf, rates: (u64, u64)) {
        self.0.push(Throttle {
            mount_point: mount,
            ops_and_bytes_per_second: Some(rates),
            ..Throttle::default()
        });
    }

    pub(super) fn device_index_for(&self, path: &Path) -> usize {
        (1..self.0.len()).rfind(|at| path.starts_with(&self.0[*at].mount_point)).unwrap_or(0)
    }

    /// The time from `now_us` until a new request of `bytes` is served.
    pub(super) fn enqueue_and_get_delay_us(
        &mut self,
        op: IoOp,
        path: &Path,
        bytes: u64,
        now_us: u64,
    ) -> u64 {
        if !matches!(op, IoOp::Read | IoOp::Write | IoOp::Sync | IoOp::SyncDir) {
            return 0;
        }
        let device = self.device_index_for(path);
        let device = &mut self.0[device];
        device.busy_until_us = device.busy_until_us.max(now_us);
        if let Some((operations, bandwidth)) = device.ops_and_bytes_per_second {
            device.busy_until_us += (bytes * 1_000_000 / bandwidth).max(1_000_000 / operations);
        }
        match (op, device.flush_bytes_per_second) {
            (IoOp::Write, Some(_)) => device.unflushed_bytes += bytes,
            (IoOp::Sync | IoOp::SyncDir, Some(rate)) => {
                let flush_us = std::mem::take(&mut device.unflushed_bytes) * 1_000_000 / rate;
                device.flushing_until_us =
                    device.flushing_until_us.max(device.busy_until_us) + flush_us;
                if device.requests_wait_for_flush {
                    device.busy_until_us = device.flushing_until_us;
                }
                return device.flushing_until_us - now_us;
            }
            _ => {}
        }
        device.busy_until_us - now_us
    }
}
