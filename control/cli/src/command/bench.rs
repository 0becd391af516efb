//! `citius bench`: throughput and latency of the running cluster, compared with memcpy and TCP loopback on this
//! machine.
//!
//! This process is the client, so the results include the client's work: framing, checksums and copies. The same run
//! measures the `raw` rows, because the other results mean little without this baseline.

use crate::args::{BenchArgs, GlobalArgs};
use crate::connect;
use crate::error::CliError;
use crate::output::{human_bytes, human_nanos, print_list, table};
use citius_client::{Client, Config, CreateOptions, File, Local, Operation, WriteType};
use serde_json::json;
use std::hint::black_box;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Instant;

/// Size of a write or a large read.
const CHUNK_BYTES: usize = 4 << 20;
/// Size of a small read.
const SMALL_BYTES: usize = 4 << 10;
/// Number of creates in one batch.
const BATCH_CREATES: u32 = 64;

/// Result of one measurement.
#[derive(serde::Serialize)]
struct Row {
    name: &'static str,
    /// Throughput, if the measurement transfers data.
    bytes_per_second: Option<f64>,
    /// Operations per second.
    per_second: Option<f64>,
    p50_ns: Option<f64>,
    p99_ns: Option<f64>,
}

/// Runs all measurements and prints the results.
pub(crate) fn run(client: &Client, global: &GlobalArgs, args: &BenchArgs) -> Result<(), CliError> {
    let dir = format!("{}/citius-bench-{}", args.path.trim_end_matches('/'), std::process::id());
    client.mkdir(&dir, false)?;
    let rows = measure(client, global, args, &dir);
    // Removes the test files also after a failed measurement.
    let removed = client.delete(&dir, true);
    let rows = rows?;
    removed?;
    let cell = |value: Option<f64>, format: fn(f64) -> String| value.map_or_else(String::new, format);
    let lines = rows.iter().map(|row| {
        vec![
            row.name.to_owned(),
            cell(row.bytes_per_second, |rate| format!("{}/s", human_bytes(rate as u64))),
            cell(row.per_second, |rate| format!("{rate:.0}/s")),
            cell(row.p50_ns, human_nanos),
            cell(row.p99_ns, human_nanos),
        ]
    });
    let values = Vec::from_iter(rows.iter().map(|row| json!(row)));
    Ok(print_list(global, &values, |_| table(&["test", ">throughput", ">operations", ">p50", ">p99"], lines))?)
}

fn measure(client: &Client, global: &GlobalArgs, args: &BenchArgs, dir: &str) -> Result<Vec<Row>, CliError> {
    let path = format!("{dir}/file");
    let mut rows = vec![raw_memcpy(args.bytes), raw_loopback(args.count)?];
    rows.push(write(client, &path, args.bytes)?);

    client.open(&path)?.free()?;
    rows.push(sequential_read("cold read", &client.open(&path)?, args.bytes)?);
    let tcp_client =
        connect(global, Config { local: Local::Never, timeout: global.timeout, ..Config::without_leases() })?;
    let over_tcp = tcp_client.open(&path)?;
    rows.push(sequential_read("warm read, tcp", &over_tcp, args.bytes)?);
    rows.push(small_reads("warm 4 KiB, tcp", &over_tcp, args)?);
    let mapped = client.open(&path)?;
    rows.push(sequential_read("warm read, mapped", &mapped, args.bytes)?);
    rows.push(small_reads("warm 4 KiB, mapped", &mapped, args)?);

    rows.push(latency("stat", time_each(0..args.count, |_| client.stat(&path))?, None));
    rows.push(creates(client, dir, args.count)?);
    Ok(rows)
}

fn write(client: &Client, path: &str, bytes: u64) -> Result<Row, CliError> {
    let chunk: Vec<u8> = (0..CHUNK_BYTES).map(|i| ((i * 31) >> 3) as u8).collect();
    let started = Instant::now();
    let mut writer = client.create(path, CreateOptions::default())?;
    for at in (0..bytes).step_by(CHUNK_BYTES) {
        writer.append(&chunk[..CHUNK_BYTES.min((bytes - at) as usize)])?;
    }
    writer.close()?;
    Ok(throughput("write, cache-through", bytes, started))
}

fn sequential_read(name: &'static str, file: &File, bytes: u64) -> Result<Row, CliError> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let started = Instant::now();
    let mut at = 0;
    while at < bytes {
        match file.read_at(&mut buffer, at)? {
            0 => break,
            count => at += count as u64,
        }
        black_box(buffer.first());
    }
    Ok(throughput(name, at, started))
}

fn small_reads(name: &'static str, file: &File, args: &BenchArgs) -> Result<Row, CliError> {
    let mut buffer = vec![0; SMALL_BYTES];
    let sectors = (args.bytes / SMALL_BYTES as u64).max(1);
    let offsets = random_numbers().take(args.count as usize).map(|number| number % sectors * SMALL_BYTES as u64);
    let times = time_each(offsets, |offset| file.read_at(&mut buffer, offset))?;
    Ok(latency(name, times, Some(SMALL_BYTES)))
}

fn creates(client: &Client, dir: &str, count: u32) -> Result<Row, CliError> {
    let mut times = Vec::new();
    for first in (0..count).step_by(BATCH_CREATES as usize) {
        let batch: Vec<Operation> = (first..(first + BATCH_CREATES).min(count))
            .map(|i| Operation::Create {
                path: format!("{dir}/c{i}"),
                overwrite: false,
                parents: false,
                write_type: WriteType::MustCache,
                block_bytes: 0,
                terms: None,
                claiming: Default::default(),
            })
            .collect();
        let size = batch.len() as f64;
        let started = Instant::now();
        for result in client.batch(batch) {
            result?;
        }
        let each = started.elapsed().as_nanos() as f64 / size;
        times.extend(std::iter::repeat_n(each, size as usize));
    }
    Ok(latency("create, 64 a batch", times, None))
}

/// Measures copies from a buffer that is larger than any CPU cache.
fn raw_memcpy(bytes: u64) -> Row {
    let from = vec![1_u8; bytes.clamp(64 << 20, 1 << 30) as usize];
    let mut to = vec![0_u8; CHUNK_BYTES];
    let started = Instant::now();
    for chunk in from.chunks_exact(CHUNK_BYTES) {
        to.copy_from_slice(chunk);
        black_box(to.first());
    }
    throughput("raw: memcpy", from.len() as u64, started)
}

/// Measures 4 KiB requests over TCP to a thread of this process.
fn raw_loopback(count: u32) -> Result<Row, CliError> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let server = std::thread::spawn(move || -> io::Result<()> {
        let (mut stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        let mut request = [0; 16];
        let reply = vec![1; SMALL_BYTES];
        while stream.read_exact(&mut request).is_ok() {
            stream.write_all(&reply)?;
        }
        Ok(())
    });
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    let mut buffer = vec![0; SMALL_BYTES];
    let times = time_each(0..count, |_| stream.write_all(&[0; 16]).and_then(|()| stream.read_exact(&mut buffer)))?;
    drop(stream);
    server.join().map_err(|_| CliError::failure("the loopback server of the benchmark panicked"))??;
    Ok(latency("raw: loopback 4 KiB", times, Some(SMALL_BYTES)))
}

/// Returns the nanoseconds that `call` takes for each input.
fn time_each<I, T, E>(inputs: impl Iterator<Item = I>, mut call: impl FnMut(I) -> Result<T, E>) -> Result<Vec<f64>, E> {
    let time = |input| {
        let started = Instant::now();
        black_box(call(input)?);
        Ok(started.elapsed().as_nanos() as f64)
    };
    inputs.map(time).collect()
}

fn throughput(name: &'static str, bytes: u64, started: Instant) -> Row {
    let rate = bytes as f64 / started.elapsed().as_secs_f64().max(1e-9);
    Row { name, bytes_per_second: Some(rate), per_second: None, p50_ns: None, p99_ns: None }
}

fn latency(name: &'static str, mut times: Vec<f64>, bytes_each: Option<usize>) -> Row {
    times.sort_unstable_by(f64::total_cmp);
    let percentile = |fraction: f64| {
        times.get(((times.len() as f64 * fraction) as usize).min(times.len().saturating_sub(1))).copied()
    };
    let per_second = times.len() as f64 * 1e9 / times.iter().sum::<f64>().max(1.0);
    Row {
        name,
        bytes_per_second: bytes_each.map(|bytes| bytes as f64 * per_second),
        per_second: Some(per_second),
        p50_ns: percentile(0.5),
        p99_ns: percentile(0.99),
    }
}

/// Pseudo-random numbers, the same in every run: xorshift64 (Marsaglia 2003).
fn random_numbers() -> impl Iterator<Item = u64> {
    let mut state = 1_u64;
    std::iter::repeat_with(move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    })
}
