//! Tests the async client on a third-party executor, with many calls in flight and with cancellation.

use crate::server::{InjectedFault, Server};
use crate::{BLOCK, config, connect, pattern};
use citius_client::{AsyncClient, Config, CreateOptions, Error, Local, Operation, QueuedRead, ReadQueue, Status};
use citius_rpc::race;
use citius_wire::Kind;
use futures::executor::block_on;
use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::time::Duration;

const WAITING_READS: usize = 2000;

fn patient(local: Local) -> Config {
    Config { timeout: Duration::from_secs(300), ..config(local) }
}

/// Completes when the condition holds, and fails the test if that takes too long.
pub(crate) async fn until(client: &AsyncClient, condition: impl Fn() -> bool) {
    for _ in 0..20_000 {
        if condition() {
            return;
        }
        client.config().runtime.sleep(Duration::from_millis(5)).await;
    }
    panic!("the condition never held");
}

/// Runs a call until the condition holds, and cancels it.
async fn cancel_when(client: &AsyncClient, call: impl Future, condition: impl Fn() -> bool) {
    let unexpected = async {
        call.await;
        panic!("the call has ended");
    };
    race(unexpected, until(client, condition)).await;
}

fn aborts(server: &Server) -> usize {
    server
        .state
        .mutations
        .lock()
        .unwrap()
        .iter()
        .filter(|operation| matches!(operation, Operation::Abort { .. }))
        .count()
}

/// Exercises the basic calls, and shows that their futures can move between threads.
#[test]
fn writes_lists_loads_and_reads() {
    for local in [Local::Never, Local::Always] {
        let server = Server::start(2, "x");
        let bytes = pattern(2 * BLOCK as usize + 5);
        let client = connect(&server, config(local)).as_async().clone();
        let work = async move {
            let mut writer = client.create("/d/f", CreateOptions { block_bytes: BLOCK, ..Default::default() }).await?;
            writer.append(&bytes).await?;
            writer.close().await?;
            let listed: Vec<_> = client.list("/d")?.into_stream().try_collect().await?;
            assert_eq!((listed.len(), listed[0].length), (1, client.stat("/d/f").await?.length));
            let loaded = client
                .load_all(citius_client::LoadScope::Owners, 8, stream::iter([String::from("/d/f")]))
                .boxed()
                .next()
                .await;
            assert_eq!(loaded.unwrap().1?, bytes.len() as u64);
            let file = client.open("/d/f").await?;
            let mut found = vec![0; bytes.len()];
            file.read_exact_at(&mut found, 0).await?;
            assert!(found == bytes && client.read_files(&["/d/f"]).await.remove(0)? == bytes);
            assert!(local == Local::Never || *file.map().await? == *bytes && *file.view(0, 9).await? == bytes[..9]);
            Ok::<_, Error>(())
        };
        std::thread::spawn(|| block_on(work)).join().unwrap().unwrap();
    }
}

#[test]
fn a_read_passes_thousands_that_wait_on_the_same_thread() {
    let server = Server::start(1, "x");
    let bytes = pattern(10_000);
    server.put("/f", bytes.clone(), BLOCK);
    server.inject(Kind::Read, vec![InjectedFault::NoReply; WAITING_READS]);
    let client = connect(&server, Config { connections_max: 8, ..patient(Local::Never) });
    let file = client.open("/f").unwrap().as_async().clone();
    let client = client.as_async();
    let read = || async {
        let mut buffer = vec![0; 100];
        file.read_exact_at(&mut buffer, 5000).await.map(|()| buffer)
    };
    let passing = async {
        until(client, || server.requests(Kind::Read) == WAITING_READS as u64).await;
        Some(read().await.unwrap())
    };
    let waiting = async { join_all((0..WAITING_READS).map(|_| read())).await.pop().map(Result::unwrap) };
    assert_eq!(block_on(race(waiting, passing)).unwrap(), bytes[5000..5100]);
    assert_eq!(client.stats().connects, 1 + 8, "to the master and to the shard");
    assert_eq!(block_on(read()).unwrap(), bytes[5000..5100], "after the others were cancelled");
}

#[test]
fn a_queue_with_one_thread_has_all_its_reads_in_flight() {
    let server = Server::start(1, "x");
    server.put("/f", pattern(10_000), BLOCK);
    server.inject(Kind::Read, vec![InjectedFault::NoReply; WAITING_READS]);
    let client = connect(&server, patient(Local::Never));
    let file = client.open("/f").unwrap();
    let mut reads =
        (0..).map(|user_data| QueuedRead { file: file.clone(), offset: 0, buffer: vec![0; 100], user_data });
    let queue = ReadQueue::new(WAITING_READS + 1, 1).unwrap();
    assert_eq!(queue.submit(&mut reads), WAITING_READS + 1);
    assert_eq!(queue.wait(9, None).remove(0).1.unwrap(), 100);
    block_on(until(client.as_async(), || server.requests(Kind::Read) == WAITING_READS as u64 + 1));
    assert!(queue.wait(9, Some(Duration::ZERO)).is_empty());
}

#[test]
fn a_file_with_a_cancelled_write_cannot_be_closed() {
    let server = Server::start(1, "x");
    let client = connect(&server, patient(Local::Never)).as_async().clone();
    server.inject(Kind::Attach, [InjectedFault::NoReply]);
    block_on(async {
        let mut writer = client.create("/f", CreateOptions::default()).await.unwrap();
        cancel_when(&client, writer.append(&pattern(1 << 20)), || server.requests(Kind::Attach) == 1).await;
        assert_eq!(writer.append(b"more").await.unwrap_err().status(), Status::Aborted);
        assert_eq!(writer.close().await.unwrap_err().status(), Status::Aborted);
        until(&client, || aborts(&server) == 1).await;
    });
    assert!(server.bytes_of("/f").is_none());
}

#[test]
fn a_cancelled_create_and_a_dropped_writer_free_their_paths() {
    let server = Server::start(1, "x");
    let client = connect(&server, patient(Local::Never)).as_async().clone();
    server.inject(Kind::Batch, [InjectedFault::NoReply]);
    block_on(async {
        let create = |path| client.create(path, CreateOptions::default());
        cancel_when(&client, create("/cancelled"), || server.requests(Kind::Batch) == 1).await;
        until(&client, || aborts(&server) == 1).await;
        drop(create("/dropped").await.unwrap());
        until(&client, || aborts(&server) == 2).await;
    });
}

#[test]
fn a_listing_goes_on_after_a_cancelled_call() {
    let server = Server::start(1, "x");
    for name in 0..7 {
        server.put(&format!("/d/{name}"), vec![1], BLOCK);
    }
    let client = connect(&server, patient(Local::Never)).as_async().clone();
    server.inject(Kind::List, [InjectedFault::NoReply]);
    let mut listing = client.list("/d").unwrap();
    block_on(cancel_when(&client, listing.next(), || server.requests(Kind::List) == 1));
    let names: Vec<_> = block_on(listing.into_stream().map(|entry| entry.unwrap().path).collect());
    assert_eq!(names.concat(), "0123456");
}

/// Each change happens once even if the shared batch gets no reply, in which case each call repeats its own operation.
#[test]
fn concurrent_changes_share_a_batch_and_happen_once() {
    for (fault, batches) in
        [(None, 1), (Some(InjectedFault::CloseAfter), 1 + 50), (Some(InjectedFault::NoReply), 1 + 50)]
    {
        let server = Server::start(1, "x");
        let client = connect(&server, patient(Local::Never)).as_async().clone();
        server.inject(Kind::Batch, fault);
        let paths: Vec<String> = (0..50).map(|name| format!("/d/{name}")).collect();
        let results = block_on(join_all(paths.iter().map(|path| client.mkdir(path, true))));
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        assert_eq!((server.requests(Kind::Batch), server.state.mutations.lock().unwrap().len()), (batches, 50));
    }
}
