//! Runs the integration test suite of the `object_store` crate against Citius. Five of its 19 functions do not apply:
//!
//! - `multipart`, `multipart_with_opts` and `multipart_put_part_out_of_order` test the trait `MultipartStore`, whose
//!   parts any process can send by number. A file of Citius has one writer.
//! - `list_paginated` tests the trait `PaginatedListStore`, which this store does not implement.
//! - `response_extensions` tests stores that use HTTP.

use crate::server::Server;
use citius_client::{Config, Local, WriteType};
use citius_object_store::CitiusStore;
use object_store::path::Path;
use object_store::{Error, integration};

/// Runs the suite's test functions and returns their number. Each gets its own root, because some expect an empty
/// store.
async fn run_suite(store: CitiusStore) -> usize {
    let mut count = 0;
    macro_rules! run {
        ($function:ident $(, $argument:expr)?) => {{
            eprintln!("{}", stringify!($function));
            let store = store.clone().with_root(Path::from_iter(["data", stringify!($function)]));
            count += 1;
            integration::$function(&store $(, $argument)?).await
        }};
    }
    let supports_update = true;
    let last_writer_wins = true;
    run!(put_get_delete_list);
    run!(put_get_attributes);
    run!(get_opts);
    run!(put_opts, supports_update);
    run!(stream_get);
    run!(list_uses_directories_correctly);
    run!(list_with_delimiter);
    run!(list_with_offset_exclusivity);
    let missing = run!(get_nonexistent_object, None);
    assert!(matches!(missing, Err(Error::NotFound { .. })), "{missing:?}");
    run!(rename_and_copy);
    run!(copy_if_not_exists);
    run!(copy_rename_nonexistent_object);
    run!(multipart_race_condition, last_writer_wins);
    run!(multipart_out_of_order);
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_beside_the_worker() {
    let server = Server::start();
    let store = server.store().await;
    assert_eq!(run_suite(store.clone()).await, 14);
    assert!(store.client().stats().maps > 0);
}

#[tokio::test]
async fn passes_over_tcp_with_files_in_memory() {
    let server = Server::start();
    let store = server.store_with(Config { local: Local::Never, ..Config::default() }).await;
    assert_eq!(run_suite(store.clone().with_write_type(WriteType::MustCache)).await, 14);
    assert_eq!(store.client().stats().maps, 0);
    assert!(!server.stored("get_opts/test").exists());
}
