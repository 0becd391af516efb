//! Tests the `ObjectStore` implementation against a real single-process cluster (`citius local`).

#![allow(clippy::unwrap_used)]

mod names;
mod reads;
mod server;
mod suite;
mod writes;
