//! Simulates programs that share an LLM KV cache. Each cache *page* is a file in a scratch directory, which has no
//! under-store. The programs run first without faults and then with faults. A page may be missing at any time, but must
//! never be wrong.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use citius_client::{AsyncClient, CreateOptions, Endpoint, Error, MountOptions, Status};
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{SCRATCH_SIZE_OPTION, SCRATCH_URI};
use futures::TryStreamExt;
use futures::future::join_all;

use crate::client::Client;
use crate::cluster::{TOKEN, cluster};
use crate::executor::{chance, choose, event, fail, random, sleep_ms};
use crate::model::content_of;
use crate::network::Machine;
use crate::scenario::{CLIENTS, LONG_TIMEOUT, Size, form, wait_for, wait_until_quiet};
use crate::{Violation, faults};

const DIRECTORY: &str = "/kv/model";
/// The ids of the KV cache pages. Each page is a file whose name, length and content are derived from its id.
const PAGES: std::ops::Range<u64> = 1..25;
const FITTING_PAGES: u64 = 10;

static HAS_FAULTS: AtomicBool = AtomicBool::new(false);
static IS_OVER: AtomicBool = AtomicBool::new(false);

pub(crate) async fn run() {
    let config = form(Size::random()).await.0.config().clone();
    let operator = AsyncClient::connect(Endpoint::new(cluster().master_addresses(), TOKEN), config).await;
    let operator = operator.expect("no fault has begun");
    let size = (SCRATCH_SIZE_OPTION.to_owned(), (FITTING_PAGES * SECTOR_BYTES as u64).to_string().into());
    let options = MountOptions { options: vec![size], ..MountOptions::default() };
    operator.mount_add("/kv", SCRATCH_URI, options).await.expect("no fault has begun");
    operator.mkdir(DIRECTORY, false).await.expect("no fault has begun");

    let programs = join_all((0..CLIENTS).map(|number| cluster().start(Machine::Client(number)).run(use_pages())));
    sleep_ms(8000..12_000).await;
    HAS_FAULTS.store(true, Relaxed);
    faults::inject().await;
    IS_OVER.store(true, Relaxed);
    programs.await;
    // The removal of a master can take effect after the other faults have ended. A new leader has no scratch files, so
    // the check then begins again.
    loop {
        wait_until_quiet().await;
        let leader = cluster().leader();
        let Err(error) = check_recovery().await else { return };
        if cluster().leader() == leader {
            fail(Violation::DataLost(format!("after the faults: {error}")));
            return;
        }
    }
}

async fn use_pages() {
    let Client(client) = Client::connect(LONG_TIMEOUT).await;
    while !IS_OVER.load(Relaxed) {
        let page = random(PAGES);
        let used = if chance(60) { store(&client, page).await } else { load(&client, page).await.map(drop) };
        if let Err(error) = used
            && !HAS_FAULTS.load(Relaxed)
        {
            fail(Violation::DataLost(format!("without any fault: {error}")));
        }
        sleep_ms(0..300).await;
    }
}

async fn store(client: &AsyncClient, page: u64) -> Result<(), Error> {
    let temporary = format!("{DIRECTORY}/{}.tmp", random(0..u64::MAX));
    client.write_file(&temporary, &content_of(page), CreateOptions::default()).await?;
    client.rename(&temporary, &format!("{DIRECTORY}/{page}"), true).await
}

/// Reads the file of one KV cache page, and returns whether it existed. Some reads pause after the open, so that other
/// programs cause evictions while the file is open.
async fn load(client: &AsyncClient, page: u64) -> Result<bool, Error> {
    let file = match client.open(&format!("{DIRECTORY}/{page}")).await {
        Err(error) if error.status() == Status::NotFound => return Ok(false),
        opened => opened?,
    };
    let mut content = vec![0; file.len() as usize];
    sleep_ms(0..choose(&[1, 1, 4000])).await;
    file.read_exact_at(&mut content, 0).await?;
    if content != content_of(page) {
        fail(Violation::DataLost(format!("page {page} has wrong bytes")));
    }
    event("page loaded", format_args!("{page}"));
    Ok(true)
}

/// Checks the scratch directory after the faults: reads and writes work again, it stays within its size limit, and the
/// workers drop the blocks of evicted files.
async fn check_recovery() -> Result<(), Error> {
    let Client(client) = Client::connect(LONG_TIMEOUT).await;
    for page in PAGES {
        load(&client, page).await?;
    }
    for page in PAGES {
        store(&client, page).await?;
    }
    let names: Vec<_> = client.list(DIRECTORY)?.into_stream().try_collect().await?;
    // A change of the leader can explain a missing file, but never too many.
    if names.len() as u64 > FITTING_PAGES {
        fail(Violation::DataLost(format!("{} files are left", names.len())));
    }
    if !load(&client, PAGES.end - 1).await? {
        return Err(Error::new(Status::NotFound, "the newest page is gone"));
    }
    let blocks = || {
        cluster().workers.lock().iter().flat_map(|host| &host.worker).map(|worker| worker.block_count()).sum::<usize>()
    };
    wait_for(|| (blocks() <= names.len()).then_some(())).await;
    Ok(())
}
