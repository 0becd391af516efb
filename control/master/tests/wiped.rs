//! Secrets in mount options are wiped wherever the control plane drops them: in commands, in the state, in messages to
//! workers, and in the stores that it opens. A global allocator searches all freed memory for them.
//!
//! Encoded messages and log entries are not covered, because their buffers belong to the libraries below. This test
//! leaks them on purpose.

#![allow(clippy::unwrap_used)]
#![allow(unsafe_code)]

use citius_control::check_under_store;
use citius_control::state::{Change, Command, MountOptions, MountSpec, State};
use citius_wire::{ClusterId, MacKey, MountSecret, Operation, Secret};
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

/// The system's allocator, with a search for [`SECRET`] in all freed memory.
struct SearchingAllocator;

/// A secret that occurs nowhere by chance. It is valid base64, because some keys must be. The program's text holds it
/// too, but is never freed.
const SECRET: &[u8] = b"q8Zr+v3Xk/T0mW+5nPd/secret+of+a+mount+xy";
static IS_SEARCHING: AtomicBool = AtomicBool::new(false);
static UNWIPED_BLOCKS: AtomicUsize = AtomicUsize::new(0);

// SAFETY: every call goes to the system's allocator unchanged. A block is read in its whole length before it is freed.
unsafe impl GlobalAlloc for SearchingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of `alloc`. The memory is zeroed, so that `dealloc` reads only
        // initialized bytes.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        if IS_SEARCHING.load(SeqCst) && layout.size() >= SECRET.len() {
            // SAFETY: the block is allocated with this length, no longer used by anybody else, and was initialized by
            // `alloc`.
            let block = unsafe { std::slice::from_raw_parts(ptr, layout.size()) };
            if block.windows(SECRET.len()).any(|window| window == SECRET) {
                UNWIPED_BLOCKS.fetch_add(1, SeqCst);
            }
        }
        // SAFETY: the caller keeps the contract of `dealloc`.
        unsafe { System.dealloc(ptr, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: SearchingAllocator = SearchingAllocator;

/// Runs `work` and returns how many blocks that it freed still held the secret.
fn count_unwiped_blocks(work: impl FnOnce()) -> usize {
    let before = UNWIPED_BLOCKS.load(SeqCst);
    IS_SEARCHING.store(true, SeqCst);
    work();
    IS_SEARCHING.store(false, SeqCst);
    UNWIPED_BLOCKS.load(SeqCst) - before
}

fn secret() -> &'static str {
    std::str::from_utf8(SECRET).unwrap()
}

fn options(name: &str) -> Vec<(String, Secret)> {
    vec![(name.to_owned(), secret().into())]
}

fn spec(uri: &str, options: Vec<(String, Secret)>) -> MountSpec {
    MountSpec { uri: uri.to_owned(), options: MountOptions(options), read_only: false, sync_interval_ms: 0 }
}

/// An encoded log entry, which is leaked.
fn entry(change: Change) -> &'static [u8] {
    Command { caller: None, change }.encode().leak()
}

/// Runs the cases one after another, because each searches the memory of the whole process.
#[test]
fn no_secret_is_left_in_freed_memory() {
    assert_eq!(count_unwiped_blocks(|| drop(secret().to_owned())), 1, "the allocator finds a secret that is not wiped");
    assert_eq!(count_unwiped_blocks(|| drop(Secret::from(secret()))), 0);
    mount_is_added_and_removed();
    messages_are_dropped();
    stores_are_opened_and_closed();
}

/// A mount command is decoded from the log and applied, then the mount is removed.
fn mount_is_added_and_removed() {
    let init = Change::Init { cluster: ClusterId([1; 16]), keys: vec![MacKey([1; 32])], root: spec("/r", vec![]) };
    let mount = Change::MountAdd {
        path: "/data".into(),
        spec: spec("s3://b", options("aws_secret_access_key")),
        permissions: None,
    };
    let entries = [entry(init), entry(mount), entry(Change::MountRemove { path: "/data".into() })];
    let mut seen = 0;
    let left = count_unwiped_blocks(|| {
        let mut state = State::new();
        for entry in entries {
            state.apply(&Command::decode(entry).unwrap(), 1).unwrap();
            let of = |mount: &citius_control::state::Mount| mount.options.clone();
            seen += state
                .mounts()
                .iter()
                .map(of)
                .filter(|options| options.0.iter().any(|option| option.1.expose() == secret()))
                .count();
        }
    });
    assert_eq!((seen, left), (1, 0));
}

/// A client's mount operation, and the secrets that workers get.
fn messages_are_dropped() {
    let left = count_unwiped_blocks(|| {
        let operation = Operation::MountAdd {
            path: "/data".into(),
            uri: "s3://b".into(),
            options: options("aws_secret_access_key"),
            read_only: false,
            sync_interval_ms: None,
            permissions: None,
        };
        let Operation::MountAdd { uri, options, .. } = operation.clone() else { unreachable!() };
        let for_worker = MountSecret { mount: citius_wire::MountId(1), uri, options, read_only: false, generation: 0 };
        drop((for_worker.clone(), for_worker, operation));
    });
    assert_eq!(left, 0);
}

/// Opens stores as a mount and `mount check` do, with the secret under its option and under an alias. Covers keys that
/// only sign and are never sent. The first request fails, because nothing listens at the address.
fn stores_are_opened_and_closed() {
    let with = |pairs: &[(&str, &str)], secret_option: &str| -> Vec<(String, Secret)> {
        let pairs = pairs.iter().map(|(name, value)| ((*name).to_owned(), Secret::from(*value)));
        pairs.chain(options(secret_option)).collect()
    };
    let no_server = "http://127.0.0.1:9";
    let s3 =
        [("aws_endpoint", no_server), ("aws_allow_http", "true"), ("aws_access_key_id", "id"), ("retries_max", "0")];
    let oss = [
        ("oss_endpoint", no_server),
        ("oss_region", "r"),
        ("oss_allow_http", "true"),
        ("oss_access_key_id", "id"),
        ("retries_max", "0"),
    ];
    let gcs = [
        ("google_base_url", no_server),
        ("google_allow_http", "true"),
        ("google_hmac_access_id", "id"),
        ("retries_max", "0"),
    ];
    let azure = [
        ("azure_storage_endpoint", "http://127.0.0.1:9/account"),
        ("azure_allow_http", "true"),
        ("azure_storage_account_name", "account"),
        ("retries_max", "0"),
    ];
    // This secret is sent in requests, in an encoded form. The test searches only for the original value.
    let signature = format!("sv=2022-11-02&sig={}", secret());
    let signed = azure.into_iter().chain([("azure_storage_sas_key", signature.as_str())]);
    let stores = [
        ("az://c", with(&azure, "azure_storage_account_key")),
        ("az://c", with(&azure, "fs.azure.account.key")),
        ("az://c", signed.map(|(name, value)| (name.to_owned(), value.into())).collect()),
        ("s3://b", with(&s3, "aws_secret_access_key")),
        ("s3://b", with(&s3, "fs.s3a.secret.key")),
        ("oss://b", with(&oss, "oss_access_key_secret")),
        ("gs://b", with(&gcs, "google_hmac_secret")),
    ];
    for (uri, options) in stores {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut failed = String::new();
        let left = count_unwiped_blocks(|| {
            let checkup = runtime.block_on(check_under_store(citius_testbed::REGISTRY, uri, &options, false, false));
            failed = checkup.failure().unwrap().name.clone();
            drop((checkup, runtime));
        });
        assert_eq!((failed.as_str(), left), ("network", 0), "{uri} {options:?}");
    }
}
