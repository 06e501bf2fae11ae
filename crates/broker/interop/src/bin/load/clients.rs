//! The SDK's clients with default settings, and the checks of their replies.

use corelog_interop::{Broker, Endpoint, Transport, id};
use iggy::prelude::*;

use crate::Args;
use crate::baseline::BaselineServer;
use crate::measurement::{LoadClient, Measurement, measure};
use crate::workload::{self, PAYLOAD_BYTES, RequestKind, Workload};

/// The bytes that are stored for consumers to poll. This exceeds all of the broker's caches.
const PREFILL_BYTES: u64 = 2_000_000_000;

/// At most this many batches are stored, so that small ones do not take minutes to send.
const MAX_PREFILL_BATCHES: u64 = 250_000;

/// The number of batches at the end of a partition that are polled repeatedly.
const POLLED_TAIL_BATCHES: u64 = 8;

/// A client with a stream of its own.
struct WorkloadClient {
    client: IggyClient,
    client_index: usize,
    workload: Workload,
    stream: Identifier,
    topic: Identifier,
    /// The batch that the client sends.
    messages: Vec<IggyMessage>,
    /// Wraps around to `poll_start_offset` when it reaches `poll_end_offset`.
    next_poll_offset: u64,
    poll_start_offset: u64,
    poll_end_offset: u64,
    messages_sent: u64,
    checks_replies: bool,
}

impl LoadClient for WorkloadClient {
    async fn request(&mut self) {
        match self.workload.request_kind {
            RequestKind::Send => self.send().await,
            RequestKind::Poll | RequestKind::PollTail => self.poll().await,
        }
    }
}

impl WorkloadClient {
    async fn new(endpoint: &Endpoint, client_index: usize, workload: Workload) -> WorkloadClient {
        WorkloadClient {
            client: endpoint.root_client().await,
            client_index,
            workload,
            stream: id(&format!("stream-{client_index}")),
            topic: id("topic"),
            messages: workload::batch_for_client(client_index, workload.messages_per_stored_batch),
            next_poll_offset: 0,
            poll_start_offset: 0,
            poll_end_offset: u64::MAX,
            messages_sent: 0,
            checks_replies: true,
        }
    }

    async fn create_topic(&self) {
        self.client.create_stream(&format!("stream-{}", self.client_index)).await.unwrap();
        let options =
            TopicCreateOptions { partitions_count: Some(1), ..TopicCreateOptions::default() };
        self.client.create_topic(&self.stream, "topic", &options).await.unwrap();
    }

    async fn send(&mut self) {
        let to = Partitioning::partition_id(0);
        let WorkloadClient { client, stream, topic, messages, .. } = self;
        client.send_messages(stream, topic, &to, messages).await.unwrap();
        self.messages_sent += u64::from(self.workload.messages_per_stored_batch);
    }

    async fn poll(&mut self) {
        let polled = self.poll_from(self.next_poll_offset).await;
        if self.checks_replies {
            workload::verify_polled_messages(
                &polled,
                self.next_poll_offset,
                self.client_index,
                self.workload.messages_per_stored_batch,
            );
        }
        assert_eq!(
            polled.messages.len(),
            self.workload.messages_per_request as usize,
            "at {}",
            self.next_poll_offset
        );
        self.next_poll_offset += u64::from(self.workload.messages_per_request);
        if self.next_poll_offset >= self.poll_end_offset {
            self.next_poll_offset = self.poll_start_offset;
        }
    }

    async fn poll_from(&self, offset: u64) -> PolledMessages {
        let me = Consumer::new(id("me"));
        let from = PollingStrategy::offset(offset);
        let WorkloadClient { client, stream, topic, workload: shape, .. } = self;
        client
            .poll_messages(stream, topic, Some(0), &me, &from, shape.messages_per_request, false)
            .await
            .unwrap()
    }

    /// Checks that the topic has as many messages as were sent, and verifies a sample of the
    /// batches.
    async fn verify_stored_messages(&self) {
        let topic = self.client.get_topic(&self.stream, &self.topic).await.unwrap().unwrap();
        assert_eq!(topic.messages_count, self.messages_sent, "stream {}", self.client_index);
        let batches = self.messages_sent / u64::from(self.workload.messages_per_request);
        for batch in (0..batches).step_by((batches as usize / 16).max(1)) {
            let offset = batch * u64::from(self.workload.messages_per_request);
            let polled = self.poll_from(offset).await;
            workload::verify_polled_messages(
                &polled,
                offset,
                self.client_index,
                self.workload.messages_per_request,
            );
            assert_eq!(
                polled.messages.len(),
                self.workload.messages_per_request as usize,
                "at {offset}"
            );
        }
    }

    /// Creates the topic and sends the messages that the client will poll.
    async fn create_and_prefill_topic(&mut self, prefill_bytes: u64) {
        self.create_topic().await;
        while self.messages_sent * (PAYLOAD_BYTES as u64)
            <= prefill_bytes / self.workload.clients as u64
        {
            self.send().await;
        }
        self.client.flush_unsaved_buffer(&self.stream, &self.topic, 0, false).await.unwrap();
        self.poll_end_offset = self.messages_sent;
        if self.workload.request_kind == RequestKind::PollTail {
            self.poll_start_offset = self.messages_sent.saturating_sub(
                POLLED_TAIL_BATCHES * u64::from(self.workload.messages_per_request),
            );
            self.next_poll_offset = self.poll_start_offset;
        }
    }
}

/// Starts `program` with the options from the command line.
pub fn start_broker(program: &str, transport: Transport, args: &Args) -> Broker {
    let shards = args.shards.to_string();
    let cache = args.cache_size.iter().flat_map(|size| ["--engine-cache-bytes", size]);
    let level = args.acknowledgement_level.iter().flat_map(|level| ["--acknowledge", level]);
    let options: Vec<&str> = ["--shards", &shards].into_iter().chain(cache).chain(level).collect();
    Broker::start_with(program, transport, &options)
}

/// Measures a workload against a broker.
pub async fn measure_broker(
    program: &str,
    transport: Transport,
    workload: &Workload,
    args: &Args,
) -> Measurement {
    let broker = start_broker(program, transport, args);
    let prefill_bytes = PREFILL_BYTES.min(
        MAX_PREFILL_BATCHES * u64::from(workload.messages_per_stored_batch) * PAYLOAD_BYTES as u64,
    );
    let clients = prepare_clients(broker.endpoint(), *workload, prefill_bytes).await;
    let (outcome, clients) = measure(
        &args.measurement_limit,
        broker.pid(),
        workload.payload_bytes_per_request(),
        clients,
    )
    .await;
    if workload.request_kind == RequestKind::Send {
        for client in &clients {
            client.verify_stored_messages().await;
        }
    }
    outcome
}

/// Measures a workload against the no-op server, which immediately replays an earlier reply of a
/// broker.
pub async fn measure_no_op_server(workload: &Workload, args: &Args) -> Measurement {
    let broker = start_broker(&args.broker_program, Transport::Tcp, args);
    // Create the topics, each with one batch if the workload polls.
    drop(prepare_clients(broker.endpoint(), *workload, 0).await);
    let peer = BaselineServer::start_no_op(broker.address());
    let endpoint = Endpoint { address: peer.address().to_owned(), ca: None };
    let mut clients = Vec::new();
    for number in 0..workload.clients {
        let mut client = WorkloadClient::new(&endpoint, number, *workload).await;
        client.checks_replies = false;
        clients.push(client);
    }
    measure(&args.measurement_limit, peer.pid(), workload.payload_bytes_per_request(), clients)
        .await
        .0
}

/// Creates clients that each have a topic. For a polling workload, the topics are filled with
/// `prefill_bytes` in total, rounded up to whole batches.
async fn prepare_clients(
    endpoint: &Endpoint,
    workload: Workload,
    prefill_bytes: u64,
) -> Vec<WorkloadClient> {
    let filled = (0..workload.clients).map(|number| {
        let endpoint = endpoint.clone();
        tokio::spawn(async move {
            let mut client = WorkloadClient::new(&endpoint, number, workload).await;
            match workload.request_kind {
                RequestKind::Send => client.create_topic().await,
                RequestKind::Poll | RequestKind::PollTail => {
                    client.create_and_prefill_topic(prefill_bytes).await
                }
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
