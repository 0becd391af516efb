//! The bridge never blocks its caller, keeps its limits, and answers every job exactly once.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
        mpsc,
    },
    time::Duration,
};

use bytes::Bytes;
use citius_testbed::{Fault, FaultyStore, MemoryStore, Operation};
use citius_understore::{
    Bridge, Condition, Error, FetchJob, FileId, QUEUED_MAX, ReadSink, Result, StorePath, UnderStore, VersionToken,
};
use tokio::runtime::Runtime;

const TIMEOUT: Duration = Duration::from_secs(30);

async fn with_file(content: &'static [u8]) -> (Arc<dyn UnderStore>, StorePath, VersionToken) {
    let store = MemoryStore::new("memory://bridge");
    let path = StorePath::parse("f").unwrap();
    let mut staged = store.stage(&path, FileId([1; 16]), None).await.unwrap();
    staged.write(Bytes::from_static(content)).await.unwrap();
    let token = staged.publish(&Condition::Any).await.unwrap();
    (Arc::new(store), path, token)
}

/// Sends an event when it is dropped, with the bytes that it received.
struct RecordingSink {
    landed: Vec<u8>,
    sender: mpsc::Sender<Event>,
}

#[derive(Debug)]
enum Event {
    Dropped(Vec<u8>),
    Done(Result<()>),
}

impl ReadSink for RecordingSink {
    fn receive(&mut self, _: u64, bytes: &[u8]) {
        self.landed.extend_from_slice(bytes);
    }
}

impl Drop for RecordingSink {
    fn drop(&mut self) {
        let _ = self.sender.send(Event::Dropped(std::mem::take(&mut self.landed)));
    }
}

fn job(
    store: &Arc<dyn UnderStore>,
    path: &StorePath,
    token: &VersionToken,
    len: u64,
) -> (FetchJob, mpsc::Receiver<Event>) {
    let (sender, events) = mpsc::channel();
    let done = sender.clone();
    let job = FetchJob {
        store: Arc::clone(store),
        path: path.clone(),
        token: token.clone(),
        range: 0..len,
        is_whole: false,
        sink: Box::new(RecordingSink { landed: Vec::new(), sender }),
        done: Box::new(move |result| done.send(Event::Done(result)).unwrap()),
    };
    (job, events)
}

#[test]
fn sink_is_dropped_before_the_result_is_reported() {
    let runtime = Runtime::new().unwrap();
    let (store, path, token) = runtime.block_on(with_file(b"content"));
    let bridge = Bridge::new(runtime.handle(), 2);
    let (job, events) = job(&store, &path, &token, 7);
    // Like a shard's thread, this one does not belong to tokio.
    bridge.fetch(job).unwrap();
    assert!(matches!(events.recv_timeout(TIMEOUT), Ok(Event::Dropped(bytes)) if bytes == b"content"));
    assert!(matches!(events.recv_timeout(TIMEOUT), Ok(Event::Done(Ok(())))));
    assert!(events.recv_timeout(TIMEOUT).is_err(), "the job was answered twice");
}

#[test]
fn job_beyond_the_queue_limit_is_returned() {
    const IN_FLIGHT_MAX: usize = 3;
    let runtime = Runtime::new().unwrap();
    let (store, path, token) = runtime.block_on(with_file(b"content"));
    let running = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&running);
    let slow: Arc<dyn UnderStore> = Arc::new(FaultyStore::new(store, move |operation, _| {
        assert_eq!(operation, Operation::Read);
        counted.fetch_add(1, SeqCst);
        Fault::Delay(Duration::from_secs(3600))
    }));
    let bridge = Bridge::new(runtime.handle(), IN_FLIGHT_MAX);
    // Some jobs run, the dispatcher holds one, and the queue behind them is full.
    let mut waiting = Vec::new();
    let rejected = loop {
        let (job, events) = job(&slow, &path, &token, 7);
        match bridge.fetch(job) {
            Ok(()) => waiting.push(events),
            Err(rejected) if waiting.len() > IN_FLIGHT_MAX + QUEUED_MAX => break rejected,
            // The dispatcher has not taken the first jobs yet.
            Err(_) => std::thread::yield_now(),
        }
        assert!(waiting.len() <= IN_FLIGHT_MAX + 1 + QUEUED_MAX);
    };
    assert!(matches!(rejected.error, Error::Busy { limit: QUEUED_MAX, .. }));
    assert_eq!(rejected.job.range, 0..7);
    assert_eq!(running.load(SeqCst), IN_FLIGHT_MAX);
    // The runtime stops while all jobs are open. Each must be answered with an error.
    runtime.shutdown_timeout(TIMEOUT);
    for events in waiting {
        assert!(matches!(events.recv_timeout(TIMEOUT), Ok(Event::Dropped(bytes)) if bytes.is_empty()));
        assert!(matches!(events.recv_timeout(TIMEOUT), Ok(Event::Done(Err(Error::Cancelled { .. })))));
    }
    let (job, _events) = job(&slow, &path, &token, 7);
    assert!(matches!(bridge.fetch(job).unwrap_err().error, Error::Cancelled { .. }));
}

/// Regression: a store whose server was down occupied all slots, and reads from all other mounts waited.
#[test]
fn unavailable_store_does_not_block_other_stores() {
    let runtime = Runtime::new().unwrap();
    let (store, path, token) = runtime.block_on(with_file(b"content"));
    let unavailable: Arc<dyn UnderStore> =
        Arc::new(FaultyStore::new(Arc::clone(&store), |_, _| Fault::Delay(Duration::from_secs(3600))));
    let bridge = Bridge::new(runtime.handle(), 1);
    let hand_over = |_| {
        let (job, events) = job(&unavailable, &path, &token, 7);
        bridge.fetch(job).unwrap();
        events
    };
    let waiting: Vec<_> = (0..QUEUED_MAX / 2).map(hand_over).collect();
    let (job, events) = job(&store, &path, &token, 7);
    bridge.fetch(job).unwrap();
    assert!(matches!(events.recv_timeout(TIMEOUT), Ok(Event::Dropped(bytes)) if bytes == b"content"));
    assert!(matches!(events.recv_timeout(TIMEOUT), Ok(Event::Done(Ok(())))));
    assert!(waiting.iter().all(|events| events.try_recv().is_err()));
    // Each job is answered when the runtime stops, so its receiver must still exist.
    drop(runtime);
}

#[test]
fn panicking_sink_reports_an_error_and_frees_its_slot() {
    let runtime = Runtime::new().unwrap();
    let (store, path, token) = runtime.block_on(with_file(b"content"));
    let bridge = Bridge::new(runtime.handle(), 1);
    for _ in 0..3 {
        let (sender, events) = mpsc::channel();
        let (mut job, _) = job(&store, &path, &token, 7);
        job.sink = Box::new(|_: u64, _: &[u8]| panic!("a test's sink panics"));
        job.done = Box::new(move |result| sender.send(result).unwrap());
        bridge.fetch(job).unwrap();
        assert!(matches!(events.recv_timeout(TIMEOUT), Ok(Err(Error::Cancelled { .. }))));
    }
    let (job, events) = job(&store, &path, &token, 7);
    bridge.fetch(job).unwrap();
    assert!(matches!(events.recv_timeout(TIMEOUT), Ok(Event::Dropped(bytes)) if bytes == b"content"));
}

#[test]
fn truncated_body_is_an_error() {
    let runtime = Runtime::new().unwrap();
    let (store, path, token) = runtime.block_on(with_file(b"content"));
    let cut: Arc<dyn UnderStore> = Arc::new(FaultyStore::new(store, |_, _| Fault::CutAfter(3)));
    let (job, events) = job(&cut, &path, &token, 7);
    Bridge::new(runtime.handle(), 1).fetch(job).unwrap();
    assert!(matches!(events.recv_timeout(TIMEOUT), Ok(Event::Dropped(bytes)) if bytes == b"con"));
    let done = events.recv_timeout(TIMEOUT);
    assert!(matches!(done, Ok(Event::Done(Err(Error::WrongLength { expected: 7, got: 3, .. })))), "{done:?}");
}
