//! Workloads that measure a cluster and its under-store. `citius bench` sweeps them, and `perf/` runs single ones.
//!
//! | file | contents |
//! |---|---|
//! | `content` | the bytes of test files, and their verification |
//! | `offsets` | the offsets of random reads |
//! | `target` | the interfaces through which files are reached |
//! | `workload` | the operations, and the threads that repeat them |
//! | `latencies` | the times of operations, and their percentiles |
//! | `sweep` | all combinations of workload, interface, size and concurrency; where the gain ends |
//! | `plot` | line charts as SVG |

mod content;
mod latencies;
mod offsets;
pub mod plot;
mod sweep;
pub mod target;
mod workload;

pub use content::Content;
pub use latencies::Latencies;
pub use offsets::Offsets;
pub use sweep::{Cache, Figures, Gain, Interface, Row, Sweep, gains};
pub use workload::{Files, Run, Sample, Workload};
