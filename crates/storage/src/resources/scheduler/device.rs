//! Learns from completions how much a shard should have in flight. No I/O.
//!
//! The budget is the cost that the device completes for this shard within the horizon. Latency below the
//! horizon therefore raises it, and latency above lowers it. Shards that share a device see each other
//! only through that latency.

/// A request costs its bytes and this many more. Cloud volumes charge about as much for an operation.
pub(super) const OPERATION_BYTES: usize = 32 << 10;
const BUDGET_MIN: usize = 256 << 10;
pub(super) const BUDGET_INITIAL: usize = 4 << 20;
const BUDGET_MAX: usize = 32 << 20;
/// The horizon is twice the latency of the idle device, within these bounds.
const HORIZON_US: [u64; 2] = [5_000, 50_000];
/// A round of measurement has at least this much busy time and this many requests.
const ROUND_US: u64 = 20_000;
const ROUND_REQUESTS: u64 = 4;
/// The best of this many rounds counts, because a shard without a CPU looks like a slow device.
const ROUNDS: usize = 4;
/// Limits that were not confirmed for this long are measured again.
const LIMITS_FOR_US: u64 = 600_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transfer {
    Read,
    Write,
    /// Through an O_DSYNC handle.
    SyncedWrite,
}

impl Transfer {
    pub(crate) fn write(is_synced: bool) -> Self {
        if is_synced { Transfer::SyncedWrite } else { Transfer::Write }
    }

    pub(super) fn cost(self, bytes: usize) -> usize {
        match self {
            // Most of its time is a flush, which concurrent writes share.
            Transfer::SyncedWrite => bytes + OPERATION_BYTES / 8,
            _ => bytes + OPERATION_BYTES,
        }
    }
}

/// What this shard got from the device when that was last the bottleneck.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Capacity {
    /// With small requests.
    pub(crate) requests_per_second: Option<f64>,
    /// With large requests.
    pub(crate) bytes_per_second: Option<f64>,
    /// The moving average of recent writes' latency.
    pub(crate) write_us: u64,
}

/// Sums over the requests that completed in one round.
#[derive(Clone, Copy, Default)]
struct Round {
    busy_us: u64,
    requests: u64,
    bytes: u64,
    latency_us: u64,
    horizon_us: u64,
    cost_by_horizon: u64,
    had_queue: bool,
    /// What the round supports, once it has ended.
    budget: usize,
}

impl Round {
    fn is_saturated(&self) -> bool {
        let is_loaded = self.had_queue || self.latency_us >= 2 * self.busy_us;
        is_loaded && 3 * self.latency_us > self.horizon_us
    }
}

pub(super) struct Device {
    pub(super) budget: usize,
    pub(super) capacity: Capacity,
    saturated_us: u64,
    /// The lowest latency of a small request on an idle shard: of any, and of a synced write.
    idle_us: [Option<u64>; 2],
    busy_since_us: u64,
    round: Round,
    rounds: [Round; ROUNDS],
}

impl Default for Device {
    fn default() -> Self {
        Device {
            budget: BUDGET_INITIAL,
            capacity: Capacity::default(),
            saturated_us: 0,
            idle_us: [None; 2],
            busy_since_us: 0,
            round: Round::default(),
            rounds: Default::default(),
        }
    }
}

impl Device {
    /// A request starts while none is in flight.
    pub(super) fn became_busy(&mut self, now_us: u64) {
        self.busy_since_us = now_us;
    }

    pub(super) fn queued(&mut self) {
        self.round.had_queue = true;
    }

    /// A request that found nothing in flight took `latency_us`.
    pub(super) fn was_idle(&mut self, transfer: Transfer, bytes: usize, latency_us: u64) {
        if bytes <= OPERATION_BYTES {
            for least in &mut self.idle_us[..=usize::from(transfer == Transfer::SyncedWrite)] {
                *least = Some(least.map_or(latency_us, |least| least.min(latency_us)));
            }
        }
    }

    pub(super) fn completed(
        &mut self,
        transfer: Transfer,
        bytes: usize,
        latency_us: u64,
        now_us: u64,
    ) {
        let idle_us =
            self.idle_us[usize::from(transfer == Transfer::SyncedWrite)].or(self.idle_us[0]);
        let horizon_us = (2 * idle_us.unwrap_or(0)).clamp(HORIZON_US[0], HORIZON_US[1]);
        if transfer != Transfer::Read {
            self.capacity.write_us = (15 * self.capacity.write_us + latency_us) / 16;
        }
        let round = &mut self.round;
        round.busy_us += now_us.saturating_sub(std::mem::replace(&mut self.busy_since_us, now_us));
        round.requests += 1;
        round.bytes += bytes as u64;
        round.latency_us += latency_us;
        round.horizon_us += horizon_us;
        round.cost_by_horizon =
            round.cost_by_horizon.saturating_add(transfer.cost(bytes) as u64 * horizon_us);
        if round.busy_us >= ROUND_US && round.requests >= ROUND_REQUESTS {
            self.end_round(now_us);
        }
    }

    fn end_round(&mut self, now_us: u64) {
        let mut round = std::mem::take(&mut self.round);
        // A device that keeps up has not shown its limit.
        let least = if round.latency_us < round.horizon_us { self.budget } else { BUDGET_MIN };
        round.budget = ((round.cost_by_horizon / round.busy_us) as usize).clamp(least, BUDGET_MAX);
        self.rounds.rotate_right(1);
        self.rounds[0] = round;
        self.budget = self.rounds.iter().map(|round| round.budget).fold(0, usize::max);
        if self.rounds.iter().all(Round::is_saturated) {
            self.saturated_us = now_us;
            self.learn_capacity();
        } else if now_us.saturating_sub(self.saturated_us) > LIMITS_FOR_US {
            (self.capacity.requests_per_second, self.capacity.bytes_per_second) = (None, None);
        }
    }

    fn learn_capacity(&mut self) {
        let sum = |of: fn(&Round) -> u64| self.rounds.iter().map(of).sum::<u64>() as f64;
        let (requests, bytes) = (sum(|round| round.requests), sum(|round| round.bytes));
        let seconds = sum(|round| round.busy_us) / 1e6;
        let (known, rate) = match (bytes / requests) as usize / OPERATION_BYTES {
            0 => (&mut self.capacity.requests_per_second, requests / seconds),
            1..8 => return,
            _ => (&mut self.capacity.bytes_per_second, bytes / seconds),
        };
        *known = Some(known.map_or(rate, |known| known + (rate - known) / 8.0));
    }
}
