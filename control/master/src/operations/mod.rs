//! Executes the operations of clients and workers, by handing each to the parts of the service.
//!
//! | file | content |
//! |---|---|
//! | `routing` | separates the operations on scratch directories from the others |
//! | `description` | how each operation runs in a batch |
//! | `batch` | batches, executed in groups that share one log entry |
//! | `polls` | answers the poll of a client's session |
//! | `reads` | read-only operations |
//! | `usage` | reports how much of each shared resource limit users consume |
//! | `outcomes` | converts the state machine's replies into results for clients |

mod batch;
mod description;
mod outcomes;
mod polls;
mod reads;
mod routing;
mod usage;
