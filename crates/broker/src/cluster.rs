//! Runs the broker as a cluster node: the options, startup, and administrative commands.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use corelog::Client;
use corelog::internal::format::names;
use corelog::internal::proven;
use corelog::machine::Runtime;
use corelog_cluster::{Action, Addresses, Credentials, Node, Options, Record, Status};
use rustix::io::Errno;

use crate::config::{time, time_text};
use crate::net::tls::Certificate;
use crate::{Config, Error, credentials, users};

/// The number of file descriptors that are reserved for peer connections and for the Raft entry
/// log.
pub(crate) const RESERVED_DESCRIPTORS: usize = 80;

/// Replication: see `docs/cluster.md`.
#[derive(Debug, Clone, clap::Args)]
#[non_exhaustive]
pub struct ClusterOptions {
    /// Be a node of a cluster, and listen here for other nodes and for `corelog-broker cluster`.
    #[arg(id = "cluster_listen", value_name = "ADDRESS|off")]
    pub listen: Option<SocketAddr>,
    /// File with a secret of at least 16 bytes that all nodes of the cluster share.
    #[arg(id = "cluster_secret_file", value_name = "FILE")]
    pub secret_file: Option<PathBuf>,
    /// File with another secret that this node accepts, while the cluster changes its secret.
    #[arg(id = "cluster_second_secret_file", value_name = "FILE")]
    pub second_secret_file: Option<PathBuf>,
    /// Followers replace a leader that is silent for about twice this; at least 15 round trips.
    #[arg(id = "cluster_election_timeout", value_name = "TIME", value_parser = time)]
    #[arg(default_value = time_text(Options::ELECTION_TIMEOUT))]
    pub election_timeout: Duration,
    /// Address that other nodes dial; by default --cluster-listen.
    #[arg(id = "cluster_advertise", value_name = "HOST:PORT")]
    pub peer_address: Option<String>,
    /// Address that clients are sent to; by default the one they reached, or --listen in a cluster.
    #[arg(id = "advertise", value_name = "HOST:PORT")]
    pub client_address: Option<String>,
    /// PEM authorities of the nodes' --tls-cert; with it, nodes talk to each other over TLS.
    #[arg(id = "cluster_tls_ca", value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Longest time between checkpoints; a node that lags more catches up from a snapshot.
    #[arg(id = "cluster_checkpoint", value_name = "TIME", value_parser = time)]
    #[arg(default_value = time_text(Options::CHECKPOINT_EVERY))]
    pub checkpoint_every: Duration,
}

pub(crate) fn member_without_cluster_options(config: &Config) -> Error {
    let advice = "set --cluster-listen and --cluster-secret-file, or copy it with \
                  `corelog-broker backup` to run it as a single node";
    format!("{} belongs to a cluster; {advice}", config.data.display()).into()
}

fn start_error(error: io::Error) -> Error {
    format!("cannot start the cluster node: {error}").into()
}

impl ClusterOptions {
    fn load_credentials(&self) -> Result<Credentials, Error> {
        let missing = "a cluster needs cluster_secret_file; create one with `head -c 32 /dev/urandom | base64`";
        let secret = self.secret_file.as_ref().ok_or(missing)?;
        let credentials = Credentials::load(secret, self.tls_ca.as_deref())?;
        match &self.second_secret_file {
            Some(second) => Ok(credentials.accepting(second)?),
            None => Ok(credentials),
        }
    }
}

/// Checks the cluster options of `config`. Returns the credentials, or `None` for a single node.
pub(crate) fn validate_and_load_credentials(config: &Config) -> Result<Option<Credentials>, Error> {
    let options = &config.cluster;
    let is_wildcard = |address: SocketAddr| address.ip().is_unspecified();
    let problem = match options.listen {
        None if corelog_cluster::is_member(&config.data) => {
            return Err(member_without_cluster_options(config));
        }
        None if options.secret_file.is_some() || options.tls_ca.is_some() => {
            "a cluster node needs cluster_listen"
        }
        None if options.peer_address.is_some() => "cluster_advertise needs cluster_listen",
        None => return Ok(None),
        Some(listen) if listen == config.listen && listen.port() != 0 => {
            "listen and cluster_listen need different ports"
        }
        Some(listen) if is_wildcard(listen) && options.peer_address.is_none() => {
            "cluster_listen names every interface, so set cluster_advertise to the HOST:PORT that other nodes dial"
        }
        Some(_) if is_wildcard(config.listen) && options.client_address.is_none() => {
            "listen names every interface, so set advertise to the HOST:PORT that clients dial"
        }
        Some(_) if options.tls_ca.is_some() && config.tls_cert.is_none() => {
            "cluster_tls_ca needs tls_cert and tls_key"
        }
        Some(_) if options.checkpoint_every < Duration::from_millis(100) => {
            "cluster_checkpoint must be at least 100ms"
        }
        Some(_) if !(500..=60_000).contains(&options.election_timeout.as_millis()) => {
            "cluster_election_timeout must be from 500ms to 60s"
        }
        Some(_) => return Ok(Some(options.load_credentials()?)),
    };
    Err(problem.into())
}

fn node_options(config: &Config, addresses: Addresses, credentials: Credentials) -> Options {
    let runtime = config.runtime.unwrap_or_else(Runtime::best_available);
    let mut options = Options::with_runtime(&config.data, addresses, credentials, runtime);
    options.checkpoint_every = config.cluster.checkpoint_every;
    options.election_timeout = config.cluster.election_timeout;
    options.direct_io = config.direct_io;
    options
}

/// Replaces a lost, damaged or outdated catalog with the leader's: see
/// [`corelog_cluster::restore`]. Does nothing without `credentials`, that is, outside a cluster.
pub(crate) fn restore_catalog_from_leader(
    config: &Config,
    credentials: Option<Credentials>,
) -> Result<(), Error> {
    let Some(credentials) = credentials else { return Ok(()) };
    let options = node_options(config, Addresses::default(), credentials);
    corelog_cluster::restore(&options).map_err(start_error)
}

/// Renames a member's damaged credential files to `{name}.damaged`. The node restores them from the
/// cluster before it accepts a login.
pub(crate) fn set_aside_damaged_credentials(data: &Path) {
    // The checksum of the `users` file does not cover its version field. An unknown version may
    // therefore be corruption, so it also counts as damage.
    let has_users: fn(&[u8]) -> bool = |bytes| users::file::decode(bytes).is_ok();
    for (name, is_valid) in
        [(users::file::NAME, has_users), (credentials::FILE_NAME, credentials::is_well_formed)]
    {
        let is_damaged = match fs::read(data.join(name)) {
            Ok(bytes) => !is_valid(&bytes),
            Err(error) => Errno::from_io_error(&error) == Some(Errno::IO),
        };
        if is_damaged {
            // If the rename fails, loading the file reports the damage.
            let _ = proven::rename(&data.join(name), &data.join(names::damaged_copy_name(name)));
        }
    }
}

/// The bound peer port and the credentials of a node that is started once the engine is open.
pub(crate) struct UnstartedNode {
    pub(crate) listener: TcpListener,
    pub(crate) credentials: Credentials,
}

impl UnstartedNode {
    pub(crate) fn start(
        self,
        config: &Config,
        listen: SocketAddr,
        client: Client,
        tls: Option<Arc<Certificate>>,
        users: Arc<dyn Record>,
    ) -> Result<Node, Error> {
        let UnstartedNode { listener, mut credentials } = self;
        let cluster = &config.cluster;
        if let Some(certificate) = tls {
            credentials = credentials.with_certificate(move || certificate.config());
        }
        let bound = listener.local_addr().map_err(start_error)?;
        let addresses = Addresses {
            peer: cluster.peer_address.clone().unwrap_or_else(|| bound.to_string()),
            client: cluster.client_address.clone().unwrap_or_else(|| listen.to_string()),
        };
        let options = node_options(config, addresses, credentials);
        Node::start(client, options, listener, users).map_err(start_error)
    }
}

/// Sends `action` to the running node that `options` describe: see [`corelog_cluster::administer`].
///
/// # Errors
/// The options name no node, or the command has failed.
pub fn administer(
    options: &ClusterOptions,
    action: &Action,
    progress: impl FnMut(&str),
) -> Result<Status, Error> {
    let address = options.peer_address.clone().or_else(|| Some(options.listen?.to_string()));
    let address = address.ok_or("name a running node with --cluster-listen or its --config")?;
    Ok(corelog_cluster::administer(&address, &options.load_credentials()?, action, progress)?)
}
