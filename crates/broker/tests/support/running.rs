//! A broker of a test's own: a directory, a port that the kernel chose.

use corelog_broker::{Broker, Config, RootPassword};
use corelog_testkit::broker::Http;
use tempfile::TempDir;

use crate::client::{Client, PASSWORD};

/// A broker that runs on a directory which goes with it.
pub(crate) struct TestBroker {
    broker: Option<Broker>,
    directory: TempDir,
    configure: Box<dyn Fn(&mut Config)>,
}

impl TestBroker {
    pub(crate) fn start() -> TestBroker {
        TestBroker::start_with(|_| ())
    }

    /// With another configuration.
    pub(crate) fn start_with(change: impl Fn(&mut Config) + 'static) -> TestBroker {
        // Files past the page cache want a real file system.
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

    /// The endpoint of a broker that was configured with one.
    pub(crate) fn http(&self) -> Http {
        Http(self.broker().metrics().unwrap())
    }

    /// A client that has connected and not logged in.
    pub(crate) fn connect(&self) -> Client {
        Client::connect(self.broker().listen())
    }

    /// A client that has logged in.
    pub(crate) fn log_in(&self) -> Client {
        Client::root(self.broker().listen())
    }

    /// Where its files are.
    pub(crate) fn directory(&self) -> &std::path::Path {
        self.directory.path()
    }

    /// Begins to stop the broker, and does not wait for connections.
    pub(crate) fn drain(&mut self) {
        self.broker.as_mut().unwrap().drain(std::time::Duration::ZERO, || true);
    }

    /// Stops the broker and starts another one on the same directory.
    pub(crate) fn restart(&mut self) {
        self.restart_with(|_| ());
    }

    /// The same; `between` runs while no broker does, and may configure the next one.
    pub(crate) fn restart_with(&mut self, between: impl Fn(&mut Config)) {
        self.broker.take().unwrap().stop().unwrap();
        self.broker = Some(start(&self.directory, &|config| {
            (self.configure)(config);
            between(config);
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
