//! The resource limits and timeouts of the S3 endpoint. Each connection has a little memory outside the shared budgets,
//! so downloads still work when another client has used up those budgets.

use core::time::Duration;

/// The most open connections, further limited to half of the process's file descriptors. A third of them are reserved
/// for unauthenticated connections.
pub(crate) const CONNECTIONS_MAX: usize = 24_576;
/// The maximum size of a connection's receive buffer, which must hold the request line and all headers.
pub(crate) const BUFFER_BYTES_MAX: usize = 64 << 10;
/// The most modifying requests in progress. Each holds up to 2 MiB, and further requests wait.
pub(crate) const CHANGES_MAX: usize = 256;
/// How many bytes the parser may buffer per request without using the shared budget. It buffers XML, and chunks whose
/// signature is not verified yet.
pub(crate) const UNPARSED_BYTES_FREE: usize = 256 << 10;
/// The budget that all requests share for buffered bytes beyond `UNPARSED_BYTES_FREE`.
pub(crate) const UNPARSED_BYTES_MAX: usize = 256 << 20;
/// The longest XML body of a request. A `CompleteMultipartUpload` for 10,000 parts with checksums takes 2 MB.
pub(crate) const XML_BYTES_MAX: usize = 4 << 20;
/// The memory budget that all browser POST uploads share. It is separate because such forms are buffered before their
/// sender is authenticated.
pub(crate) const FORM_BYTES_MAX: usize = 64 << 20;
/// The size of the buffers into which a download copies data that is not memory-mapped.
pub(crate) const PIECE_BYTES: usize = 1 << 20;
/// The maximum number of `PIECE_BYTES` buffers that all downloads together hold in memory.
pub(crate) const PIECES_MAX: usize = 256;
/// The smaller buffer size that downloads fall back to while all `PIECES_MAX` full-size buffers are in use.
pub(crate) const SMALL_PIECE_BYTES: usize = 32 << 10;

/// How long a client may be silent within or between requests. It also limits waits within the endpoint, such as that
/// of a modifying request for one of the `CHANGES_MAX` slots.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a client may stop reading a response before it is disconnected.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a slow request may leave its client without data; pyarrow gives up after 3 s. After this time, a copy, bulk
/// delete or multipart completion sends whitespace to keep the client waiting, and a recursive listing ends its page
/// early.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);

/// Lowers the limit for things that each take a buffer, where the machine or the container has little memory.
pub(crate) fn within_memory(count_max: usize) -> usize {
    citius_rpc::memory_budget(count_max * PIECE_BYTES).div_ceil(PIECE_BYTES)
}
