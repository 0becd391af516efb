//! Measures the cost of permission checks by comparing two clusters. In one, an ordinary user reaches the files through
//! group permissions. In the other, no permissions are set and the administrator makes the requests.

use super::meta::{MOUNT, PATH, PER_SECOND, PIPELINED, UNPIPELINED, mount_folder};
use super::{Spec, side};
use crate::citius::Citius;
use crate::citius::mapped::{Mapped, ReadLatency};
use crate::context::Context;
use crate::cpu;
use crate::raw::echo::{EchoClient, Exchange, Metric, Sizes, Workload};
use crate::report::{Goal, Row};
use anyhow::{Context as _, Result, ensure};
use citius_client::raw::{Address, Connection, Deadline};
use citius_client::{Attributes, Config, User, UserRole};
use citius_wire::{Batch, Encoder, Operation, Serial, Target};
use std::time::Duration;

pub(super) const STAT: Spec = Spec { name: "users.stat", unit: PER_SECOND, goal: Goal::AtLeast(0.9) };
pub(super) const STAT_PIPELINED: Spec = Spec { name: "users.stat.pipelined", ..STAT };
pub(super) const OPEN: Spec = Spec { name: "users.open", ..STAT };
pub(super) const READ: Spec = Spec { name: "users.shm.read.4k.p50", unit: "ns", goal: Goal::AtMost(1.05) };

pub(super) fn stat(context: &Context) -> Result<Row> {
    compare(STAT, context, |citius| requests(citius, Operation::Stat { path: PATH.to_owned() }, UNPIPELINED))
}

pub(super) fn stat_pipelined(context: &Context) -> Result<Row> {
    compare(STAT_PIPELINED, context, |citius| requests(citius, Operation::Stat { path: PATH.to_owned() }, PIPELINED))
}

pub(super) fn open(context: &Context) -> Result<Row> {
    compare(OPEN, context, |citius| {
        requests(citius, Operation::Open { path: PATH.to_owned(), stale: None }, UNPIPELINED)
    })
}

pub(super) fn read(context: &Context) -> Result<Row> {
    compare(READ, context, |citius| {
        Ok(ReadLatency { mapped: Mapped::on(citius, context)?, length: 4 << 10, batches: 300 })
    })
}

fn compare<S: crate::measure::Side>(
    spec: Spec,
    context: &Context,
    prepare: impl Fn(Citius) -> Result<S>,
) -> Result<Row> {
    cpu::pin(context.cores.client)?;
    let start = || Citius::start(context)?.context("both sides of this ratio need the program citius");
    let mut guarded = start()?;
    let open = start()?;
    let _folders = [mount_folder(&guarded)?, mount_folder(&open)?];
    let admin = guarded.client(Config::default())?;
    admin.add_user(User { groups: vec!["staff".into(), "ml".into()], ..User::new("bo", UserRole::Writer) })?;
    for path in ["/", MOUNT, PATH.rsplit_once('/').context("a file is in a directory")?.0] {
        let owner = Some("ada".to_owned());
        let group = Some("ml".to_owned());
        admin.set_attributes(path, Attributes { owner, group, mode: Some(0o770), ..Attributes::default() })?;
    }
    guarded.user_token = Some(admin.issue_token("bo", "", None)?);
    spec.measure(context, side(&mut Some(prepare(guarded)?)), &mut prepare(open)?)
}

/// Creates a raw client whose requests all reach the master. Real clients answer most requests from their metadata
/// cache, which would hide the cost of permission checks.
fn requests(citius: Citius, operation: Operation, workload: Workload) -> Result<EchoClient> {
    let batch = Batch { first: Serial(1), operations: vec![operation] };
    let address = citius.endpoint()?.master;
    let credentials = citius.credentials(Target::Master)?;
    let deadline = Deadline::after(Duration::from_secs(30));
    let reply = Connection::connect(&Address::Tcp(address.clone()), &credentials, deadline)?.call(&batch, deadline)?;
    ensure!(reply.results[0].is_ok(), "the request fails: {reply:?}");
    let mut encoder = Encoder::default();
    let mut requests = Vec::new();
    let mut frame = Vec::new();
    (1..=workload.depth).for_each(|id| encoder.request(&mut requests, id as u64, &batch, 0));
    encoder.reply::<Batch>(&mut frame, 1, &Ok(reply));
    let sizes = Sizes { request_bytes: requests.len() / workload.depth, reply_bytes: frame.len() };
    let exchange = Exchange { credentials: Some(credentials), requests, sizes };
    EchoClient::connect(address.parse()?, exchange, workload, Metric::PerSecond, Box::new(move || citius.cpu_time()))
}
