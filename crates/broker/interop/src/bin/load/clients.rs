//! The SDK's clients with default settings, and the checks of their replies.

use corelog_interop::{Broker, Endpoint, Transport, id};
use iggy::prelude::*;

use crate::Args;
use crate::baseline::BaselineServer;
use crate::workload::{self, Activity, PAYLOAD, Shape};
use crate::measurement::{LoadClient, Measurement, measure};

/// The bytes that are stored for consumers to poll. This exceeds all of the broker's caches.
const STORED_BYTES: u64 = 2_000_000_000;

/// At most this many batches are stored, so that small ones do not take minutes to send.
const STORED_BATCHES: u64 = 250_000;

/// The number of batches at the end of a partition that are polled repeatedly.
const TAIL_BATCHES: u64 = 8;

/// A client with a stream of its own.
struct Client {
    client: IggyClient,
    number: usize,
    shape: Shape,
    stream: Identifier,
    topic: Identifier,
    /// The batch that the client sends.
    messages: Vec<IggyMessage>,
    /// Wraps around to `poll_start_offset` when it reaches `poll_end_offset`.
    next: u64,
    begin: u64,
    end: u64,
    sent: u64,
    checks_replies: bool,
}

impl LoadClient for Client {
    async fn request(&mut self) {
        match self.shape.activity {
            Activity::Send => self.send().await,
            Activity::Poll | Activity::PollTail => self.poll().await,
        }
    }
}

impl Client {
    async fn new(endpoint: &Endpoint, number: usize, shape: Shape) -> Client {
        Client {
            client: endpoint.root_client().await,
            number,
            shape,
            stream: id(&format!("stream-{number}")),
            topic: id("topic"),
            messages: workload::messages(number, shape.stored_batch),
            next: 0,
            begin: 0,
            end: u64::MAX,
            sent: 0,
            checks_replies: true,
        }
    }

    async fn create_topic(&self) {
        self.client.create_stream(&format!("stream-{}", self.number)).await.unwrap();
        let options =
            TopicCreateOptions { partitions_count: Some(1), ..TopicCreateOptions::default() };
        self.client.create_topic(&self.stream, "topic", &options).await.unwrap();
    }

    async fn send(&mut self) {
        let to = Partitioning::partition_id(0);
        let Client { client, stream, topic, messages, .. } = self;
        client.send_messages(stream, topic, &to, messages).await.unwrap();
        self.sent += u64::from(self.shape.stored_batch);
    }

    async fn poll(&mut self) {
        let polled = self.poll_from(self.next).await;
        if self.checks_replies {
            workload::check(&polled, self.next, self.number, self.shape.stored_batch);
        }
        assert_eq!(polled.messages.len(), self.shape.batch as usize, "at {}", self.next);
        self.next += u64::from(self.shape.batch);
        if self.next >= self.end {
            self.next = self.begin;
        }
    }

    async fn poll_from(&self, offset: u64) -> PolledMessages {
        let (me, from) = (Consumer::new(id("me")), PollingStrategy::offset(offset));
        let Client { client, stream, topic, shape, .. } = self;
        client.poll_messages(stream, topic, Some(0), &me, &from, shape.batch, false).await.unwrap()
    }

    /// Checks that the topic has as many messages as were sent, and verifies a sample of the
    /// batches.
    async fn check_stored(&self) {
        let topic = self.client.get_topic(&self.stream, &self.topic).await.unwrap().unwrap();
        assert_eq!(topic.messages_count, self.sent, "stream {}", self.number);
        let batches = self.sent / u64::from(self.shape.batch);
        for batch in (0..batches).step_by((batches as usize / 16).max(1)) {
            let offset = batch * u64::from(self.shape.batch);
            let polled = self.poll_from(offset).await;
            workload::check(&polled, offset, self.number, self.shape.batch);
            assert_eq!(polled.messages.len(), self.shape.batch as usize, "at {offset}");
        }
    }

    /// Creates the topic and sends the messages that the client will poll.
    async fn fill(&mut self, stored: u64) {
        self.create_topic().await;
        while self.sent * (PAYLOAD as u64) <= stored / self.shape.clients as u64 {
            self.send().await;
        }
        self.client.flush_unsaved_buffer(&self.stream, &self.topic, 0, false).await.unwrap();
        self.end = self.sent;
        if self.shape.activity == Activity::PollTail {
            self.begin = self.sent.saturating_sub(TAIL_BATCHES * u64::from(self.shape.batch));
            self.next = self.begin;
        }
    }
}

/// Starts `program` with the options from the command line.
pub fn start_broker(program: &str, transport: Transport, args: &Args) -> Broker {
    let shards = args.shards.to_string();
    let cache = args.cache.iter().flat_map(|size| ["--engine-cache-bytes", size]);
    let options: Vec<&str> = ["--shards", &shards].into_iter().chain(cache).collect();
    Broker::start_with(program, transport, &options)
}

/// Measures a workload against a broker.
pub async fn measure_broker(
    program: &str,
    transport: Transport,
    shape: &Shape,
    args: &Args,
) -> Measurement {
    let broker = start_broker(program, transport, args);
    let stored = STORED_BYTES.min(STORED_BATCHES * u64::from(shape.stored_batch) * PAYLOAD as u64);
    let clients = clients(broker.endpoint(), *shape, stored).await;
    let (outcome, clients) =
        measure(&args.limit, broker.pid(), shape.payload_bytes(), clients).await;
    if shape.activity == Activity::Send {
        for client in &clients {
            client.check_stored().await;
        }
    }
    outcome
}

/// Measures a workload against the no-op server, which immediately replays an earlier reply of a
/// broker.
pub async fn measure_no_op(shape: &Shape, args: &Args) -> Measurement {
    let broker = start_broker(&args.broker, Transport::Tcp, args);
    // Create the topics, each with one batch if the workload polls.
    drop(clients(broker.endpoint(), *shape, 0).await);
    let peer = BaselineServer::no_op(broker.address());
    let endpoint = Endpoint { address: peer.address().to_owned(), ca: None };
    let mut clients = Vec::new();
    for number in 0..shape.clients {
        let mut client = Client::new(&endpoint, number, *shape).await;
        client.checks_replies = false;
        clients.push(client);
    }
    measure(&args.limit, peer.pid(), shape.payload_bytes(), clients).await.0
}

/// Creates clients that each have a topic. For a polling workload, the topics are filled with
/// `prefill_bytes` in total, rounded up to whole batches.
async fn clients(endpoint: &Endpoint, shape: Shape, stored: u64) -> Vec<Client> {
    let filled = (0..shape.clients).map(|number| {
        let endpoint = endpoint.clone();
        tokio::spawn(async move {
            let mut client = Client::new(&endpoint, number, shape).await;
            match shape.activity {
                Activity::Send => client.create_topic().await,
                Activity::Poll | Activity::PollTail => client.fill(stored).await,
            }
            client
        })
    });
    let mut clients = Vec::new();
    for client in filled.collect::<Vec<_>>() {
        clients.push(client.await.unwrap());
    }
    clients
}
