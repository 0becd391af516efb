//! The bounds of an endpoint. Each connection has a small share of its own, so no client can keep others from reading.

use core::time::Duration;

/// Open connections, unless that is more than half of the open files. A third of them are for strangers.
pub(crate) const CONNECTIONS_MAX: usize = 24_576;
/// The receive buffer of a connection, which must hold the head of a request.
pub(crate) const BUFFER_BYTES_MAX: usize = 64 << 10;
/// Changes in progress. Each holds up to 2 MiB; further ones wait.
pub(crate) const CHANGES_MAX: usize = 256;
/// Bytes that the parser holds for a change without asking the shared budget: XML, or a chunk that awaits its signature.
pub(crate) const UNPARSED_BYTES_FREE: usize = 256 << 10;
/// That budget.
pub(crate) const UNPARSED_BYTES_MAX: usize = 256 << 20;
/// The XML of a request. The completion of 10,000 parts with checksums has 2 MB.
pub(crate) const XML_BYTES_MAX: usize = 4 << 20;
/// Browser forms are held in memory before their sender is known, so all of them share a budget of their own.
pub(crate) const FORM_BYTES_MAX: usize = 64 << 20;
/// A piece of a download that is not mapped.
pub(crate) const PIECE_BYTES: usize = 1 << 20;
/// Such pieces, in all downloads.
pub(crate) const PIECES_MAX: usize = 256;
/// The pieces of a download while that budget is used up.
pub(crate) const SMALL_PIECE_BYTES: usize = 32 << 10;

/// The longest silence of a client within a request or between two, and the longest wait for a turn.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a client may take no bytes of a response.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// Copies and listings send something after this time, because pyarrow gives up after 3 s of silence.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);
