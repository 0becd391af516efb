//! Runs the tasks of jobs. Each worker process has one [`Executor`], which is an ordinary client of the cluster.
//!
//! | module | content |
//! |---|---|
//! | `executor` | asks the master for tasks, and gives each a thread |
//! | `attempt` | one attempt at a task: its claim, its reports and its end |
//! | `share` | lists the files of a task, and leaves the rest of the job to the next |
//! | `cache` | load, free, persist, and the end of TTLs |
//! | `shortfall` | records how much of a load has stayed in the cache |
//! | `transfer` | copy and move |
//!
//! A task can be repeated after any of its steps, so each step is idempotent. docs/jobs.md says what users may rely on.

mod attempt;
mod cache;
mod executor;
mod share;
mod shortfall;
mod transfer;

pub use attempt::Attempt;
pub use cache::pinned_by;
pub use executor::{Executor, ExecutorConfig, Handler};
pub use shortfall::is_shortfall;
pub use transfer::{read_chunks, settings_below, with_buffer};
