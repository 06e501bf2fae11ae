//! An in-process broker for one test, with a temporary directory and an ephemeral port.

use corelog_broker::{Broker, Config, RootPassword};
use corelog_testkit::broker::BrokerHttpClient;
use tempfile::TempDir;

use crate::client::{Client, PASSWORD};

/// A running in-process broker. Its directory is deleted when this is dropped.
pub(crate) struct TestBroker {
    broker: Option<Broker>,
    directory: TempDir,
    configure: Box<dyn Fn(&mut Config)>,
}

impl TestBroker {
    pub(crate) fn start() -> TestBroker {
        TestBroker::start_with(|_| ())
    }

    pub(crate) fn start_with_metrics() -> TestBroker {
        TestBroker::start_with(|config| config.metrics = Some(config.listen))
    }

    /// Starts a broker whose configuration is adjusted by `change`.
    pub(crate) fn start_with(change: impl Fn(&mut Config) + 'static) -> TestBroker {
        // Direct I/O needs a real file system.
        TestBroker::start_in(env!("CARGO_TARGET_TMPDIR").as_ref(), change)
    }

    pub(crate) fn start_in(
        parent: &std::path::Path,
        change: impl Fn(&mut Config) + 'static,
    ) -> TestBroker {
        let directory = tempfile::tempdir_in(parent).unwrap();
        let broker = Some(start(&directory, &change));
        TestBroker { broker, directory, configure: Box::new(change) }
    }

    pub(crate) fn broker(&self) -> &Broker {
        self.broker.as_ref().unwrap()
    }

    /// Returns the HTTP endpoint. The broker must be configured with `metrics`.
    pub(crate) fn http(&self) -> BrokerHttpClient {
        BrokerHttpClient(self.broker().metrics().unwrap())
    }

    /// Returns a client that is connected but not logged in.
    pub(crate) fn connect(&self) -> Client {
        Client::connect(self.broker().listen())
    }

    /// Returns a client that is logged in as root.
    pub(crate) fn log_in(&self) -> Client {
        Client::connect_as_root(self.broker().listen())
    }

    /// Creates the test topic, and returns a client that is logged in as root.
    pub(crate) fn log_in_with_topic(&self, partitions: u32, options: &[(&str, &str)]) -> Client {
        let mut client = self.log_in();
        client.create_test_topic(partitions, options);
        client
    }

    /// Returns the temporary directory that holds the broker's files.
    pub(crate) fn directory(&self) -> &std::path::Path {
        self.directory.path()
    }

    /// Begins to stop the broker, and does not wait for connections.
    pub(crate) fn begin_shutdown(&mut self) {
        self.broker.as_mut().unwrap().drain(std::time::Duration::ZERO, || true);
    }

    /// Stops the broker and starts another one on the same directory.
    pub(crate) fn restart(&mut self) {
        self.restart_with(|_| ());
    }

    /// Restarts the broker. `while_stopped` runs while no broker is running, and may change the new
    /// broker's configuration.
    pub(crate) fn restart_with(&mut self, while_stopped: impl Fn(&mut Config)) {
        self.broker.take().unwrap().stop().unwrap();
        self.broker = Some(start(&self.directory, &|config| {
            (self.configure)(config);
            while_stopped(config);
        }));
    }
}

fn start(directory: &TempDir, change: &dyn Fn(&mut Config)) -> Broker {
    let mut config = Config::new(directory.path().join("data"));
    config.listen = "127.0.0.1:0".parse().unwrap();
    config.password = Some(RootPassword::new(PASSWORD).unwrap());
    config.shards = Some(2);
    change(&mut config);
    Broker::start(config).unwrap()
}
