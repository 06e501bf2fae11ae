//! A broker's HTTP endpoint.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::Metrics;
use crate::wait::{WAIT_TIMEOUT, until};

/// An HTTP client for the `--metrics` address. A failed request panics and is never retried.
#[derive(Debug, Clone, Copy)]
pub struct BrokerHttpClient(pub SocketAddr);

impl BrokerHttpClient {
    /// Sends `request` unchanged and returns the whole response.
    ///
    /// # Errors
    /// If nothing listens, or the connection breaks.
    pub fn send_raw_request(self, request: &str) -> io::Result<String> {
        let mut socket = TcpStream::connect(self.0)?;
        socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
        socket.write_all(request.as_bytes())?;
        let mut response = String::new();
        socket.read_to_string(&mut response)?;
        Ok(response)
    }

    /// Sends a GET request for `path`, and returns the status and the body.
    #[track_caller]
    pub fn get(self, path: &str) -> (u16, String) {
        let response = self.send_raw_request(&format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n"));
        let response = response.expect("the endpoint responds");
        let (head, body) = response.split_once("\r\n\r\n").expect("a response has a head");
        let length = format!("Content-Length: {}", body.len());
        assert!(head.lines().any(|line| line == length), "{head}");
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        (status.expect("a response has a status"), body.to_owned())
    }

    /// Waits until `path` has `status` and a body that contains `text`, and returns the body.
    #[track_caller]
    pub fn await_status_and_body(self, path: &str, status: u16, text: &str) -> String {
        let what = format!("status {status} and {text:?} from {path}");
        until(&what, || self.get(path), |seen| seen.0 == status && seen.1.contains(text)).1
    }

    /// The text of `/metrics`, which must not fail. It waits while the broker reports that a busy
    /// shard's series are missing.
    #[track_caller]
    pub fn scrape(self) -> String {
        let is_partial = |text: &str| text.lines().any(|it| it == "corelog_broker_engine_up 0");
        let (status, text) = until("all series", || self.get("/metrics"), |it| !is_partial(&it.1));
        assert_eq!(status, 200, "{text}");
        text
    }

    /// The samples of `/metrics`.
    #[track_caller]
    pub fn metrics(self) -> Metrics {
        Metrics::parse(&self.scrape())
    }

    /// The current [`Metrics::sum`] of `selector`, as a starting value for later comparison.
    /// Metrics may lag, so assert on them with [`BrokerHttpClient::await_metric`].
    #[track_caller]
    pub fn metric(self, selector: &str) -> f64 {
        self.metrics().sum(selector)
    }

    /// Waits until `selector` has series and `accept` holds for their sum, and returns the sum.
    #[track_caller]
    pub fn await_metric(self, selector: &str, mut accept: impl FnMut(f64) -> bool) -> f64 {
        let observe = || self.metrics().try_sum(selector);
        until(selector, observe, |sum| sum.is_some_and(&mut accept)).expect("it was accepted")
    }

    /// Waits until the sum of `selector` is `value`.
    #[track_caller]
    pub fn await_metric_value(self, selector: &str, value: f64) {
        let observe = || self.metrics().try_sum(selector);
        until(&format!("{selector} {value}"), observe, |sum| *sum == Some(value));
    }

    /// Waits until the counter `selector` has risen by `increase` from its current value.
    #[track_caller]
    pub fn await_metric_increase(self, selector: &str, increase: u32) {
        let goal = self.metric(selector) + f64::from(increase);
        self.await_metric(selector, |sum| sum >= goal);
    }
}
