//! Cold reads of an object from an S3 server on this machine. Unless stated otherwise, the server may use all cores,
//! since it works for both sides.

use super::{Spec, side};
use crate::citius::cold::{Cold, KEY, Pass, Requests, SMALL_BYTES, Sequential, Small};
use crate::citius::many::{Load, Stream};
use crate::context::Context;
use crate::cpu;
use crate::measure::{Constant, Side};
use crate::raw::get::Get;
use crate::raw::plain::{GetMany, PlainClient, Ranges, Upload};
use crate::report::{Goal, Row};
use anyhow::{Context as _, Result};
use citius_testbed::servers::SeaweedFs;
use std::sync::Arc;

/// Largest size of the object for sequential reads. It is smaller if the working set is.
const SEQUENTIAL_BYTES_MAX: usize = 512 << 20;

pub(super) const READ_SEQ: Spec = Spec { name: "cold.read.seq", unit: "B/s", goal: Goal::AtLeast(0.85) };

/// Reads an object once from start to end, through the cache and mapped. The baseline is one GET of the object.
pub(super) fn read_seq(context: &Context) -> Result<Row> {
    let bytes = context.working_set_bytes.min(SEQUENTIAL_BYTES_MAX);
    let server = start(context)?;
    let mut citius = Cold::new(context, &server, bytes)?.map(Sequential::new);
    let mut get = match &citius {
        Some(_) => Get::new(&server, KEY, bytes)?,
        None => Get::of_new_object(&server, KEY, bytes)?,
    };
    READ_SEQ.measure(context, side(&mut citius), &mut get)
}

/// The goal is to fetch at most 64 KiB for 4 KiB read.
pub(super) const READ_4K_BYTES: Spec =
    Spec { name: "cold.read.4k.bytes", unit: "B", goal: Goal::AtMost((64 << 10) as f64 / SMALL_BYTES as f64) };

/// Bytes fetched for one read of 4 KiB from a large object. The baseline is 4 KiB.
pub(super) fn read_4k_bytes(context: &Context) -> Result<Row> {
    let server = start(context)?;
    let mut citius = Cold::new(context, &server, context.working_set_bytes)?.map(Small);
    let mut baseline = Constant(SMALL_BYTES as f64);
    READ_4K_BYTES.measure(context, side(&mut citius), &mut baseline as &mut dyn Side)
}

/// Reads an object once from start to end. The baseline gets ranges in parallel, with the number and size that are
/// fastest. The side being measured has one core and the server the other.
pub(super) const READ_RANGES: Spec = Spec { name: "cold.read.ranges", unit: "B/s", goal: Goal::AtLeast(0.9) };

pub(super) fn read_ranges(context: &Context) -> Result<Row> {
    let bytes = context.working_set_bytes.min(SEQUENTIAL_BYTES_MAX);
    let server = start_on_server_core(context)?;
    let mut citius = Cold::on_client_core(context, &server, bytes)?.map(Sequential::new);
    let plain = PlainClient::new(&server)?;
    if citius.is_none() {
        plain.put_all(std::iter::once(KEY.to_owned()), &vec![1; bytes].into())?;
    }
    let mut ranges = Ranges::new(plain, KEY, bytes)?;
    READ_RANGES.measure(context, side(&mut citius), &mut ranges)
}

/// Bytes of each request if their number is minimal.
const REQUEST_BYTES: usize = 16 << 20;

/// Requests to read an object once that is not cached. The baseline is the smallest possible number.
pub(super) const READ_REQUESTS: Spec = Spec { name: "cold.read.requests", unit: "requests", goal: Goal::AtMost(1.1) };

pub(super) fn read_requests(context: &Context) -> Result<Row> {
    let server = start(context)?;
    let mut citius =
        Cold::new(context, &server, context.working_set_bytes)?.map(|cold| Requests::new(cold, Pass::First));
    let mut baseline = Constant(context.working_set_bytes.div_ceil(REQUEST_BYTES) as f64);
    READ_REQUESTS.measure(context, side(&mut citius), &mut baseline as &mut dyn Side)
}

/// Requests to read the object a second time. The baseline is one request.
pub(super) const REREAD_REQUESTS: Spec =
    Spec { name: "cold.reread.requests", unit: "requests", goal: Goal::AtMost(0.0) };

pub(super) fn reread_requests(context: &Context) -> Result<Row> {
    let server = start(context)?;
    let mut citius =
        Cold::new(context, &server, context.working_set_bytes)?.map(|cold| Requests::new(cold, Pass::Second));
    REREAD_REQUESTS.measure(context, side(&mut citius), &mut Constant(1.0) as &mut dyn Side)
}

/// Number of objects to load, and bytes of each.
const LOADED: (usize, usize) = (10_000, 16 << 10);
const LOADED_PREFIX: &str = "many";

/// Loads many small objects with `citius load`. The baseline lists them and gets them in parallel. The side being
/// measured has one core and the server the other.
pub(super) const LOAD_16K: Spec = Spec { name: "cold.load.16k", unit: "objects/s", goal: Goal::AtLeast(0.9) };

pub(super) fn load_16k(context: &Context) -> Result<Row> {
    let (count, bytes) = LOADED;
    let server = start_on_server_core(context)?;
    let plain = PlainClient::new(&server)?;
    plain.put_all((0..count).map(|index| format!("{LOADED_PREFIX}/{index:05}")), &vec![5; bytes].into())?;
    let mut citius = Load::new(context, &server, LOADED_PREFIX, count)?;
    let mut many = GetMany::new(plain, LOADED_PREFIX, count, bytes)?;
    LOAD_16K.measure(context, side(&mut citius), &mut many)
}

/// Writes a stream through to the under-store. The baseline is a multipart upload. The side being measured has one core
/// and the server the other.
pub(super) const WRITE_STREAM: Spec = Spec { name: "write.stream", unit: "B/s", goal: Goal::AtLeast(0.9) };

pub(super) fn write_stream(context: &Context) -> Result<Row> {
    let server = start_on_server_core(context)?;
    let mut citius = Stream::new(context, &server, context.working_set_bytes)?;
    let mut upload = Upload::new(PlainClient::new(&server)?, "upload", context.working_set_bytes)?;
    WRITE_STREAM.measure(context, side(&mut citius), &mut upload)
}

/// Starts the S3 server on both cores, then pins this process to the client's core.
fn start(context: &Context) -> Result<Arc<SeaweedFs>> {
    cpu::unpin(context.cores)?;
    let server = start_server()?;
    cpu::pin(context.cores.client)?;
    Ok(server)
}

/// Starts the S3 server on the server's core, then pins this process to the client's core. Citius and the plain client
/// thus have the same CPU time available, and do not share it with the server.
fn start_on_server_core(context: &Context) -> Result<Arc<SeaweedFs>> {
    cpu::pin(context.cores.server)?;
    let server = start_server()?;
    cpu::pin(context.cores.client)?;
    Ok(server)
}

pub(super) fn start_server() -> Result<Arc<SeaweedFs>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("starting tokio")?;
    Ok(Arc::new(runtime.block_on(SeaweedFs::start()).context("starting an S3 server")?))
}
