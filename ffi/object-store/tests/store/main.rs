//! Tests the store against a real `citius local`.

#![allow(clippy::unwrap_used)]

mod names;
mod reads;
mod server;
mod suite;
mod writes;
