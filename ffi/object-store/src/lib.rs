//! Citius as an [`ObjectStore`](object_store::ObjectStore), for DataFusion and other users of the crate `object_store`.
//! `docs/object-store.md` is the guide.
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
