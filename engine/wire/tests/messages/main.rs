//! The bytes of every message: they decode again, they never change, and other versions understand them.

#![allow(clippy::unwrap_used)]

mod every_message;
mod golden;
mod growth;
mod handshake;
mod round_trip;
