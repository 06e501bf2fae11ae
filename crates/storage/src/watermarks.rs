//! The watermarks of a partition: four ordered offsets that only move forward.

use crate::batch::Ack;

/// The progress of a partition's log: `start <= durable <= written <= appended`. The last three are
/// exclusive end offsets. In a new partition, all four are 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Watermarks {
    start: u64,
    durable: u64,
    written: u64,
    appended: u64,
}

impl Watermarks {
    pub(crate) fn new(start: u64, end: u64) -> Self {
        assert!(start <= end, "a log cannot start ({start}) after its end ({end})");
        Watermarks { start, durable: end, written: end, appended: end }
    }

    /// First retained offset.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Messages below this offset survive a power loss.
    pub fn durable(&self) -> u64 {
        self.durable
    }

    /// Messages below this offset are written to the device and survive a process crash.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// The offset that the next batch gets. Messages below it are in memory or on the device.
    pub fn appended(&self) -> u64 {
        self.appended
    }

    /// The watermark of an acknowledgement level.
    pub(crate) fn for_ack_level(&self, level: Ack) -> u64 {
        match level {
            Ack::Appended => self.appended,
            Ack::Written => self.written,
            Ack::Durable => self.durable,
        }
    }

    /// Raises `written` or `durable` to `to`, unless it is already at least that high. That can
    /// happen because completions of segment I/O and of journal I/O both raise these watermarks.
    pub(crate) fn raise(&mut self, level: Ack, to: u64) {
        match level {
            _ if to <= self.for_ack_level(level) => {}
            Ack::Durable => self.set_durable(to),
            _ => self.set_written(to),
        }
    }

    pub(crate) fn set_start(&mut self, to: u64) {
        self.set(Watermarks { start: to, ..*self });
    }

    pub(crate) fn set_appended(&mut self, to: u64) {
        self.set(Watermarks { appended: to, ..*self });
    }

    pub(crate) fn set_written(&mut self, to: u64) {
        self.set(Watermarks { written: to, ..*self });
    }

    pub(crate) fn set_durable(&mut self, to: u64) {
        self.set(Watermarks { durable: to, ..*self });
    }

    /// The only function that changes a watermark. It asserts that none decreases and that they
    /// stay in order.
    fn set(&mut self, to: Watermarks) {
        let forward = self.start <= to.start
            && self.durable <= to.durable
            && self.written <= to.written
            && self.appended <= to.appended;
        let ordered =
            to.start <= to.durable && to.durable <= to.written && to.written <= to.appended;
        assert!(forward && ordered, "watermarks may not go from {self:?} to {to:?}");
        *self = to;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watermarks_can_be_advanced_in_order() {
        let mut marks = Watermarks::new(5, 10);
        marks.set_appended(20);
        marks.set_written(15);
        marks.set_durable(15);
        assert_eq!(
            (marks.start(), marks.durable(), marks.written(), marks.appended()),
            (5, 15, 15, 20)
        );
    }

    #[test]
    #[should_panic(expected = "watermarks may not go")]
    fn raising_durable_above_written_panics() {
        let mut marks = Watermarks::new(0, 10);
        marks.set_appended(20);
        marks.set_durable(11);
    }

    #[test]
    #[should_panic(expected = "watermarks may not go")]
    fn lowering_a_watermark_panics() {
        Watermarks::new(0, 10).set_appended(9);
    }
}
