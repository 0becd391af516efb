//! Executes many operations with few requests to the master.

use crate::calls::master::FailedCall;
use crate::calls::retry::Retry;
use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::paths::path_of;
use citius_rpc::{Deadline, boxed};
use citius_wire::{Batch, Failure, HEADER_BYTES_MAX, OPERATIONS_MAX, Operation, Outcome, Secret, Serial, Status};

/// Estimated bytes that one batch may have, and likewise its reply. A header has at most [`HEADER_BYTES_MAX`] bytes;
/// the difference leaves room for errors of the estimate.
const BATCH_BYTES_MAX: usize = HEADER_BYTES_MAX - (HEADER_BYTES_MAX / 8);
/// Bytes that an operation and its reply take in addition to their strings: fixed fields, a capability and attributes.
const OPERATION_BYTES: usize = 1024;

impl AsyncClient {
    /// Executes operations in order, many in one request, and returns their results in the same order.
    ///
    /// Each operation succeeds or fails independently. One that fails with a retryable status is repeated, after the
    /// others of its request were executed. The master executes each change only once. Waits for at most
    /// [`Config::timeout`](crate::Config::timeout) for each request.
    #[boxed]
    pub async fn batch(&self, operations: Vec<Operation>) -> Vec<Result<Outcome, Error>> {
        let mut results = Vec::with_capacity(operations.len());
        let mut rest = operations.into_iter().peekable();
        while rest.peek().is_some() {
            let mut part = Vec::new();
            let mut bytes = 0;
            while let Some(operation) = rest.next_if(|operation| {
                part.is_empty()
                    || (part.len() < OPERATIONS_MAX && bytes + operation_bytes(operation) <= BATCH_BYTES_MAX)
            }) {
                bytes += operation_bytes(&operation);
                part.push(operation);
            }
            if bytes > BATCH_BYTES_MAX {
                let error = Error::new(Status::InvalidArgument, format!("an operation of {bytes} bytes is too long"));
                results.push(Err(error));
                continue;
            }
            results.extend(self.0.execute_batch(&part).await);
        }
        results
    }
}

impl ClientInner {
    /// Executes operations that fit into one request.
    pub(crate) async fn execute_batch(&self, operations: &[Operation]) -> Vec<Result<Outcome, Error>> {
        let (results, mut spent) = self.timed(core::pin::pin!(self.execute_until_final(operations))).await;
        if operations.iter().any(Operation::is_mutation) {
            self.note_change();
        }
        // Each operation took the whole time, but the program has waited only once.
        for operation in operations {
            self.count_operation(operation, spent);
            spent.waits = Default::default();
        }
        results
    }

    async fn execute_until_final(&self, operations: &[Operation]) -> Vec<Result<Outcome, Error>> {
        let mut deadline = self.deadline();
        let mut retry = Retry::new(deadline, self);
        let first_serial = self.reserve_serials(operations.len());
        let mut results: Vec<Option<Result<Outcome, Failure>>> = vec![None; operations.len()];
        let failed_call = loop {
            if let Err(call) = self.execute_pending(first_serial, operations, &mut results, &mut deadline).await {
                break Some(call);
            }
            let mut failures = results.iter().flatten().filter_map(|result| result.as_ref().err());
            let Some(retryable) = failures.find(|failure| failure.status.is_retryable()).cloned() else { break None };
            retry.set_deadline(deadline);
            if retry.wait(retryable.into()).await.is_err() {
                break None;
            }
        };
        // After a failed call, results received so far are valid. Whether the other operations were executed is
        // unknown.
        let conclude = |(result, operation): (Option<Result<Outcome, Failure>>, _)| match (result, &failed_call) {
            (Some(Err(failure)), Some(call)) if failure.status.is_retryable() => {
                Err(call.add_doubt(operation, error_at(failure, path_of(operation))))
            }
            (Some(result), _) => result.map_err(|failure| error_at(failure, path_of(operation))),
            (None, Some(call)) => Err(call.add_doubt(operation, call.error.clone())),
            (None, None) => unreachable!("every operation of the frame was answered"),
        };
        results.into_iter().zip(operations).map(conclude).collect()
    }

    /// Sends the operations that have no result yet or failed with a retryable status. Each run of consecutive ones is
    /// a batch of its own, so that every operation keeps its serial.
    async fn execute_pending(
        &self,
        first_serial: Serial,
        operations: &[Operation],
        results: &mut [Option<Result<Outcome, Failure>>],
        deadline: &mut Deadline,
    ) -> Result<(), FailedCall> {
        let is_pending = |result: &Option<Result<Outcome, Failure>>| match result {
            None => true,
            Some(result) => result.as_ref().is_err_and(|failure| failure.status.is_retryable()),
        };
        let mut start = 0;
        while start < operations.len() {
            let count = results[start..].iter().take_while(|result| is_pending(result)).count();
            if count == 0 {
                start += 1;
                continue;
            }
            let range = start..start + count;
            let batch =
                Batch { first: Serial(first_serial.0 + start as u64), operations: operations[range.clone()].to_vec() };
            let reply = self.call_master(&batch, deadline).await?;
            if reply.results.len() != count {
                let error = self.protocol_error("its reply to a batch has another number of results");
                return Err(FailedCall { error, is_unanswered: true });
            }
            for (slot, result) in results[range].iter_mut().zip(reply.results) {
                *slot = Some(result);
            }
            start += count;
        }
        Ok(())
    }
}

/// Converts the failure of an operation to an error that names the operation's path.
fn error_at(failure: Failure, path: Option<&str>) -> Error {
    let error = Error::from(failure);
    match path {
        Some(path) => error.with_path(path),
        None => error,
    }
}

fn options_bytes(options: &[(String, Secret)]) -> usize {
    options.iter().map(|(key, value)| key.len() + value.expose().len() + 16).sum()
}

/// Upper estimate of the header bytes that an operation or its reply takes. Replies repeat the path twice, in the
/// metadata and in the capability.
fn operation_bytes(operation: &Operation) -> usize {
    let text = match operation {
        Operation::Rename { from, to, .. } | Operation::Exchange(from, to) | Operation::Link(from, to) => {
            from.len() + to.len()
        }
        Operation::MountAdd { path, uri, options, .. } => path.len() + uri.len() + options_bytes(options),
        Operation::MountSet { path, options, unset, .. } => {
            path.len() + options_bytes(options) + unset.iter().map(|name| name.len() + 16).sum::<usize>()
        }
        Operation::StageStarted { record, .. } | Operation::PublishIntent { record, .. } => record.len(),
        Operation::PublishDone { token, .. } => token.len(),
        other => path_of(other).map_or(0, str::len),
    };
    OPERATION_BYTES + 2 * text
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::{Encoder, Request as _};

    #[test]
    fn the_longest_batch_fits_a_header() {
        let path = format!("/{}", "n".repeat(255)).repeat(16);
        let operation = Operation::Open { path, stale: None };
        let count = (BATCH_BYTES_MAX / operation_bytes(&operation)).min(OPERATIONS_MAX);
        let batch = Batch { first: Serial(1), operations: vec![operation; count] };
        let mut out = Vec::new();
        Encoder::default().encode(&mut out, Batch::KIND, citius_wire::Flags::default(), 1, &batch, 0);
        assert!(out.len() < HEADER_BYTES_MAX);
    }
}
