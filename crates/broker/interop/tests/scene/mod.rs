//! A failover fixture: clients of the released SDK that use a cluster whose leader can be made to
//! fail.
#![allow(dead_code, reason = "each test binary uses its part")]

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use corelog_interop::{
    Cluster, Endpoint, PASSWORD, Port, Signal, Transport, USER, id, messages,
    program_path_from_env, test_data_parent_dir,
};
use corelog_testkit::wait::until;
use futures_util::future::join_all;
use iggy::prelude::*;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

#[derive(Debug, Clone, Copy)]
enum RequestKind {
    Send,
    /// The first send comes after the leader's lease has expired.
    LateSend,
    Poll,
    AutoCommit,
    StoreOffset,
}

impl RequestKind {
    const ALL: [RequestKind; 5] = [
        RequestKind::Send,
        RequestKind::LateSend,
        RequestKind::Poll,
        RequestKind::AutoCommit,
        RequestKind::StoreOffset,
    ];

    async fn send_once(self, client: &IggyClient) -> Result<(), IggyError> {
        let s = id("s");
        let t = id("t");
        let me = Consumer::new(id(&format!("{self:?}")));
        let to = Partitioning::partition_id(0);
        let next = PollingStrategy::next();
        let poll = |commits| client.poll_messages(&s, &t, Some(0), &me, &next, 1, commits);
        match self {
            RequestKind::Send | RequestKind::LateSend => {
                client.send_messages(&s, &t, &to, &mut messages(&["a"])).await.map(drop)
            }
            RequestKind::Poll => poll(false).await.map(drop),
            RequestKind::AutoCommit => poll(true).await.map(drop),
            RequestKind::StoreOffset => client.store_consumer_offset(&me, &s, &t, Some(0), 0).await,
        }
    }

    /// Repeats the request, and returns the longest time without a success, in seconds.
    async fn longest_outage_seconds(self, client: &IggyClient) -> f64 {
        let began = Instant::now();
        if let RequestKind::LateSend = self {
            sleep(Duration::from_secs(2)).await;
        }
        let mut succeeded = began;
        let mut longest = Duration::ZERO;
        // Continue for at least 3 s, because the old leader serves reads until its lease expires.
        while succeeded < began + Duration::from_secs(3) {
            if self.send_once(client).await.is_ok() {
                (longest, succeeded) = (longest.max(succeeded.elapsed()), Instant::now());
            }
            sleep(Duration::from_millis(20)).await;
        }
        longest.as_secs_f64()
    }
}

/// The index and id of the node whose peer traffic is blocked.
type IsolatedNodeIndexAndId = Arc<Mutex<Option<(usize, u64)>>>;

/// Starts a proxy for the peer port of `node`, and returns the proxy's address.
fn start_peer_proxy(node: usize, port: String, isolated: IsolatedNodeIndexAndId) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serve = move |mut dialler: TcpStream| -> io::Result<()> {
        // A connection begins with eight magic bytes and the dialling node's id.
        let mut hello = [0; 16];
        dialler.read_exact(&mut hello)?;
        let is_blocked =
            |(number, id): (usize, u64)| number == node || hello[8..] == id.to_le_bytes();
        let mut target = TcpStream::connect(&port)?;
        target.write_all(&hello)?;
        let copy = |mut from: &TcpStream, mut to: &TcpStream| {
            to.set_nodelay(true)?;
            let mut buffer = [0; 16 << 10];
            while let Ok(len @ 1..) = from.read(&mut buffer) {
                while isolated.lock().unwrap().is_some_and(is_blocked) {
                    thread::sleep(Duration::from_millis(50));
                }
                to.write_all(&buffer[..len])?;
            }
            to.shutdown(Shutdown::Both)
        };
        thread::scope(|scope| {
            scope.spawn(|| copy(&target, &dialler));
            copy(&dialler, &target)
        })
    };
    thread::spawn(move || {
        for dialler in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(dialler));
        }
    });
    address
}

/// How clients reach the cluster. Only `ProxyWithoutReconnectDelay` changes a default of the SDK.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ClientRoute {
    Direct,
    Proxy,
    ProxyWithoutReconnectDelay,
}

/// A cluster with one client for each kind of request.
pub struct FailoverFixture {
    pub cluster: Cluster,
    pub leader_index: usize,
    /// The address that the clients were given.
    pub seed_endpoint: Endpoint,
    clients: Vec<IggyClient>,
    pub isolated: IsolatedNodeIndexAndId,
    proxy: Option<Child>,
    proxy_port: Port,
    directory: TempDir,
}

impl FailoverFixture {
    pub async fn new(route: ClientRoute) -> FailoverFixture {
        let is_proxied = route != ClientRoute::Direct;
        let directory = tempfile::tempdir_in(test_data_parent_dir()).unwrap();
        let mut cluster = Cluster::new(
            &program_path_from_env("CORELOG_BROKER"),
            directory.path(),
            Transport::Tcp,
        );
        let isolated = IsolatedNodeIndexAndId::default();
        let port = Port::reserve();
        for (number, node) in cluster.nodes.iter_mut().enumerate() {
            node.advertised_peer_address =
                start_peer_proxy(number, node.peer_port.address(), isolated.clone());
            node.args
                .extend(["--cluster-advertise".to_owned(), node.advertised_peer_address.clone()]);
            if is_proxied {
                node.args.extend(["--advertise".to_owned(), port.address()]);
            }
        }
        cluster.start_and_form(&["--shards", "1"]).unwrap();
        let leader = cluster.await_ready_leader().unwrap();
        let seed = cluster.endpoint(leader);
        let clients = Vec::new();
        let mut fixture = FailoverFixture {
            cluster,
            leader_index: leader,
            seed_endpoint: seed,
            clients,
            isolated,
            proxy: None,
            proxy_port: port,
            directory,
        };
        if is_proxied {
            fixture.start_proxy();
        }
        let client = fixture.seed_endpoint.root_client().await;
        let options = TopicCreateOptions { partitions_count: Some(1), ..Default::default() };
        client.create_stream("s").await.unwrap();
        client.create_topic(&id("s"), "t", &options).await.unwrap();
        for kind in RequestKind::ALL {
            let mut builder = fixture.seed_endpoint.builder();
            if route == ClientRoute::ProxyWithoutReconnectDelay {
                builder = builder.with_reestablish_after(IggyDuration::from(0));
            }
            let client = builder.build().unwrap();
            client.connect().await.unwrap();
            client.login_user(USER, PASSWORD).await.unwrap();
            kind.send_once(&client).await.unwrap();
            fixture.clients.push(client);
        }
        // Wait 5 s before the test makes the leader fail, which causes the longest outage: after
        // that time the SDK first tries to reconnect to the same node, and the SDK's heartbeat is
        // due, which causes a second reconnection.
        sleep(Duration::from_secs(5)).await;
        fixture
    }

    /// Runs HAProxy with the shipped configuration.
    fn start_proxy(&mut self) {
        self.seed_endpoint.address = self.proxy_port.address();
        let mut config = include_str!("../../../../../docs/haproxy.cfg")
            .replace("bind :8090", &format!("bind {}", self.seed_endpoint.address));
        for (number, node) in (1..).zip(&self.cluster.nodes) {
            let line = std::fs::read_to_string(format!("/proc/{}/cmdline", node.pid().unwrap()));
            let line = line.unwrap();
            let metrics = line.split(['\0', ':']).skip_while(|word| *word != "--metrics").nth(2);
            let server = format!("{} port {}", node.client_port.address(), metrics.unwrap());
            config = config.replace(&format!("node{number}.example:8090 port 9090"), &server);
        }
        assert!(!config.contains(".example"), "{config}");
        let [path, log] = ["haproxy.cfg", "haproxy.log"].map(|it| self.directory.path().join(it));
        std::fs::write(&path, config).unwrap();
        let mut command = Command::new("haproxy");
        command.args(["-db", "-f"]).arg(path).stdout(Stdio::null());
        command.stderr(std::fs::File::create(&log).unwrap());
        self.proxy = Some(command.spawn().expect("please install haproxy"));
        let log = || std::fs::read_to_string(&log).unwrap();
        until("the first health checks", log, |log| log.matches("is DOWN").count() >= 2);
    }

    pub fn isolate_leader(&self) {
        let members = self.cluster.status(self.leader_index).unwrap();
        let id = members.iter().find(|member| member.role == "leader").unwrap().id;
        *self.isolated.lock().unwrap() = Some((self.leader_index, id));
    }

    pub fn freeze_leader(&self) {
        self.cluster.nodes[self.leader_index].signal(Signal::STOP);
    }

    pub async fn assert_clients_resume_within(&self, seconds: u64, what: &str) {
        assert!(
            self.measure_outages(seconds + 30, what)
                .await
                .iter()
                .all(|pause| *pause < seconds as f64)
        );
    }

    /// Prints and returns each client's longest outage in seconds. An outage longer than `seconds`
    /// is returned as infinity.
    pub async fn measure_outages(&self, seconds: u64, what: &str) -> Vec<f64> {
        let outages = RequestKind::ALL.iter().zip(&self.clients).map(async |(kind, client)| {
            let outage =
                timeout(Duration::from_secs(seconds), kind.longest_outage_seconds(client)).await;
            (kind, outage.unwrap_or(f64::INFINITY))
        });
        let outages = join_all(outages).await;
        println!("{what}: {outages:.1?}");
        outages.into_iter().map(|(_, outage)| outage).collect()
    }

    /// Whether a new client that knows only the seed address can send within `seconds`.
    pub async fn serves_new_client_within(&self, seconds: u64, what: &str) -> bool {
        let began = Instant::now();
        let send = async {
            let client = self.seed_endpoint.root_client().await;
            while RequestKind::Send.send_once(&client).await.is_err() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        let sent = timeout(Duration::from_secs(seconds), send).await;
        println!("{what}, new client: {sent:?} after {:.1?}", began.elapsed());
        sent.is_ok()
    }
}

impl Drop for FailoverFixture {
    fn drop(&mut self) {
        if let Some(proxy) = &mut self.proxy {
            let _ = (proxy.kill(), proxy.wait());
        }
    }
}
