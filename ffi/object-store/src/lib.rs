//! Citius as an [`ObjectStore`](object_store::ObjectStore), for DataFusion and other users of the crate `object_store`.
//! `docs/libraries.md` is the guide.
//!
//! ```no_run
//! use citius_client::{AsyncClient, Config, Location};
//! use citius_object_store::CitiusStore;
//! use object_store::{ObjectStoreExt as _, path::Path};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = AsyncClient::connect(Location::default().or_environment().endpoint()?, Config::default()).await?;
//! let store = CitiusStore::new(client).with_root(Path::from("data"));
//! store.put(&Path::from("greetings/en"), "hello".into()).await?;
//! assert_eq!(store.get_range(&Path::from("greetings/en"), 1..3).await?, "el");
//! # Ok(()) }
//! ```
//!
//! # Reads
//!
//! On a worker's machine, a read of at least 256 KiB returns `Bytes` that map the worker's memory. The block must be
//! cached already, or the read must cover at least a quarter of the block. All other reads are copies, so reading the
//! footer of a large file does not fetch a whole block. As long as mapped `Bytes` live, the worker cannot reuse the
//! memory of their whole block, 64 MiB by default. Copy the data that you keep for a long time.
//!
//! A get is a stream of one chunk for each mapped block, or of copies of up to 8 MiB. `GetResult::bytes` and
//! `get_range` copy several chunks into one buffer; `into_stream` does not. `get_ranges` opens the file once, and sends
//! all ranges that it copies to their workers together.
//!
//! If the file is replaced after the first chunk, the stream may fail with `Precondition`. The ETag is the version of
//! the file. It also changes when the file is renamed or persisted in the background, and listings of some under-stores
//! have none.
//!
//! # Writes
//!
//! Nothing of an object is visible before its put returns or its upload is completed. `PutMode::Create`,
//! `copy_if_not_exists` and `rename_if_not_exists` are atomic: of several callers, one wins. A rename between mounts is
//! a copy and then a delete.
//!
//! `PutMode::Update` is atomic too. It replaces the object only if the object still has the given ETag, and fails with
//! `Precondition` if the object has changed or is missing.
//!
//! A path has one writer at a time. A put or copy waits for the other writer, for up to `Config::timeout`.
//!
//! A multipart upload does not wait for another writer. It writes to a hidden file `.citius-upload-…` beside the path,
//! and renames that file at the end. Such an upload returns no ETag, and the other writer fails if it has not finished
//! by then.
//!
//! A program that dies just before that rename leaves the hidden file behind. After an hour, `citius ls` and a POSIX
//! mount show the file, so that you can delete it. Until then, only `citius rm -r` can remove its directory.
//!
//! Parts can have any size and be polled in any order. A part is finished when its bytes are written, so limiting the
//! parts in flight limits the memory. An upload that is dropped or aborted leaves no data.
//!
//! # Directories
//!
//! Citius has real directories, and this store treats them as `LocalFileSystem` does. They are created as needed,
//! except outside the mounts, and stay when they are emptied, so `list_with_delimiter` may return a prefix without
//! objects. A directory is not an object: reading, copying, renaming or deleting one is `NotFound`. No object can have
//! the name of a directory, or lie below another object. `list` returns the objects of each directory in the order of
//! their names, and the directories in no fixed order.
//!
//! # Modules
//!
//! - `store` has [`CitiusStore`], which maps object locations to paths and implements the trait.
//! - `read` returns objects as streams or byte ranges, either memory-mapped or copied.
//! - `write` puts, copies, renames and deletes objects, after waiting for any other writer of the path.
//! - `upload` handles multipart uploads.
//! - `list` lists objects and builds their metadata.
//! - `error` converts Citius errors to `object_store` errors.

mod error;
mod list;
mod read;
mod store;
mod upload;
mod write;

pub use store::CitiusStore;
