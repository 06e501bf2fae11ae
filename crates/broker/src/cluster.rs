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
use corelog_cluster::{
    Action, Addresses, CommandError, Credentials, CredentialsError, Node, Options, Record, Status,
};
use rustix::io::Errno;

use crate::net::tls::Certificate;
use crate::{Config, credentials, users};

/// The number of file descriptors that are reserved for peer connections and for the Raft entry
/// log.
pub(crate) const RESERVED_DESCRIPTORS: usize = 80;

/// Replication: see `docs/cluster.md`.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClusterOptions {
    /// Where other nodes and commands connect; `None`, the default, for a single node.
    pub listen: Option<SocketAddr>,
    /// The `HOST:PORT` that other nodes dial. Default: `listen`.
    pub peer_address: Option<String>,
    /// The `HOST:PORT` that is advertised to clients. It also applies without a cluster. The
    /// default is the listen address. A single node that listens on every interface reports the
    /// address that the client connected to.
    pub client_address: Option<String>,
    /// A file with the secret that all nodes share. It is required.
    pub secret_file: Option<PathBuf>,
    /// A file with another secret that peers and commands may use, during a rotation. Default `None`.
    pub second_secret_file: Option<PathBuf>,
    /// A PEM file with the CAs that issue the nodes' certificates. If it is set, peers use TLS.
    /// Default `None`.
    pub tls_ca: Option<PathBuf>,
    /// See [`Options::checkpoint_every`].
    pub checkpoint_every: Duration,
    /// See [`Options::election_timeout`].
    pub election_timeout: Duration,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        ClusterOptions {
            listen: None,
            peer_address: None,
            client_address: None,
            secret_file: None,
            second_secret_file: None,
            tls_ca: None,
            election_timeout: Options::ELECTION_TIMEOUT,
            checkpoint_every: Options::CHECKPOINT_EVERY,
        }
    }
}

/// A node cannot start, or a command has failed.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ClusterError(#[from] ClusterErrorKind);

#[derive(Debug, thiserror::Error)]
enum ClusterErrorKind {
    #[error("{0}")]
    InvalidOptions(&'static str),
    #[error(transparent)]
    Credentials(CredentialsError),
    #[error(
        "{} belongs to a cluster; set --cluster-listen and --cluster-secret-file, or copy it with \
         `corelog-broker backup` to run it as a single node",
        .0.display()
    )]
    MemberWithoutClusterOptions(PathBuf),
    #[error("cannot start the cluster node: {0}")]
    Start(io::Error),
    #[error(transparent)]
    Command(CommandError),
}

impl ClusterError {
    pub(crate) fn member_without_cluster_options(config: &Config) -> ClusterError {
        ClusterErrorKind::MemberWithoutClusterOptions(config.data.clone()).into()
    }
}

impl ClusterOptions {
    fn load_credentials(&self) -> Result<Credentials, ClusterErrorKind> {
        let missing = "a cluster needs cluster_secret_file; create one with `head -c 32 /dev/urandom | base64`";
        let secret = self.secret_file.as_ref().ok_or(ClusterErrorKind::InvalidOptions(missing))?;
        let credentials = Credentials::load(secret, self.tls_ca.as_deref())
            .map_err(ClusterErrorKind::Credentials)?;
        match &self.second_secret_file {
            Some(second) => credentials.accepting(second).map_err(ClusterErrorKind::Credentials),
            None => Ok(credentials),
        }
    }
}

/// Checks the cluster options of `config`. Returns the credentials, or `None` for a single node.
pub(crate) fn validate_and_load_credentials(
    config: &Config,
) -> Result<Option<Credentials>, ClusterError> {
    let options = &config.cluster;
    let is_wildcard = |address: SocketAddr| address.ip().is_unspecified();
    let problem = match options.listen {
        None if corelog_cluster::is_member(&config.data) => {
            return Err(ClusterError::member_without_cluster_options(config));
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
    Err(ClusterErrorKind::InvalidOptions(problem).into())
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
) -> Result<(), ClusterError> {
    let Some(credentials) = credentials else { return Ok(()) };
    let options = node_options(config, Addresses::default(), credentials);
    Ok(corelog_cluster::restore(&options).map_err(ClusterErrorKind::Start)?)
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
    ) -> Result<Node, ClusterError> {
        let UnstartedNode { listener, mut credentials } = self;
        let cluster = &config.cluster;
        if let Some(certificate) = tls {
            credentials = credentials.with_certificate(move || certificate.config());
        }
        let bound = listener.local_addr().map_err(ClusterErrorKind::Start)?;
        let addresses = Addresses {
            peer: cluster.peer_address.clone().unwrap_or_else(|| bound.to_string()),
            client: cluster.client_address.clone().unwrap_or_else(|| listen.to_string()),
        };
        let options = node_options(config, addresses, credentials);
        Ok(Node::start(client, options, listener, users).map_err(ClusterErrorKind::Start)?)
    }
}

/// Sends `action` to the running node that `options` describe: see [`corelog_cluster::administer`].
///
/// # Errors
/// See [`ClusterError`].
pub fn administer(
    options: &ClusterOptions,
    action: &Action,
    progress: impl FnMut(&str),
) -> Result<Status, ClusterError> {
    let address = options.peer_address.clone().or_else(|| Some(options.listen?.to_string()));
    let address = address.ok_or(ClusterErrorKind::InvalidOptions(
        "name a running node with --cluster-listen or its --config",
    ))?;
    let status =
        corelog_cluster::administer(&address, &options.load_credentials()?, action, progress);
    Ok(status.map_err(ClusterErrorKind::Command)?)
}
