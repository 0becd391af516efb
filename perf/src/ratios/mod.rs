//! The ratios, one function each.
//!
//! Each function sets up both sides and returns one result. To add a ratio, add a function and an entry in [`ALL`].

mod cold;
mod counting;
mod disk;
mod http;
pub(crate) mod meta;
mod shm;
mod small;
mod tcp;
mod users;
mod write;

use crate::context::Context;
use crate::measure::{Side, interleave};
use crate::report::{Goal, Row};
use anyhow::Result;

/// A ratio that can be measured.
pub(crate) struct Ratio {
    /// Area, operation, size, and the measured quantity, from general to specific.
    pub(crate) name: &'static str,
    /// Measures the ratio.
    pub(crate) run: fn(&Context) -> Result<Row>,
}

/// All ratios, in the order in which they run.
pub(crate) const ALL: [Ratio; 36] = [
    Ratio { name: shm::READ_4K_P50.name, run: shm::read_4k_p50 },
    Ratio { name: shm::READ_1M.name, run: shm::read_1m },
    Ratio { name: tcp::READ_4K_D1_P50.name, run: tcp::read_4k_d1_p50 },
    Ratio { name: tcp::READ_4K_D32.name, run: tcp::read_4k_d32 },
    Ratio { name: tcp::READ_1M_D4.name, run: tcp::read_1m_d4 },
    Ratio { name: tcp::TLS_READ_1M_D4.name, run: tcp::tls_read_1m_d4 },
    Ratio { name: tcp::EPOLL_4K.name, run: tcp::epoll_4k },
    Ratio { name: tcp::EPOLL_1M.name, run: tcp::epoll_1m },
    Ratio { name: tcp::EPOLL_MAPPED.name, run: tcp::epoll_mapped },
    Ratio { name: http::FLOOD.name, run: http::flood },
    Ratio { name: disk::READ_4K.name, run: disk::read_4k },
    Ratio { name: disk::READ_1M.name, run: disk::read_1m },
    Ratio { name: disk::MOVING.name, run: disk::moving },
    Ratio { name: cold::READ_SEQ.name, run: cold::read_seq },
    Ratio { name: cold::READ_4K_BYTES.name, run: cold::read_4k_bytes },
    Ratio { name: cold::READ_RANGES.name, run: cold::read_ranges },
    Ratio { name: cold::READ_REQUESTS.name, run: cold::read_requests },
    Ratio { name: cold::REREAD_REQUESTS.name, run: cold::reread_requests },
    Ratio { name: cold::LOAD_16K.name, run: cold::load_16k },
    Ratio { name: cold::WRITE_STREAM.name, run: cold::write_stream },
    Ratio { name: write::ASYNC.name, run: write::on_loopback },
    Ratio { name: write::ASYNC_1GBIT.name, run: write::at_1gbit },
    Ratio { name: small::IN.name, run: small::copy_in },
    Ratio { name: small::OUT.name, run: small::copy_out },
    Ratio { name: small::IN_S3.name, run: small::copy_in_s3 },
    Ratio { name: meta::STAT_PIPELINED.name, run: meta::stat_pipelined },
    Ratio { name: meta::STAT_PIPELINED_CPU.name, run: meta::stat_pipelined_cpu },
    Ratio { name: meta::STAT_UNPIPELINED.name, run: meta::stat_unpipelined },
    Ratio { name: meta::STAT_UNPIPELINED_CPU.name, run: meta::stat_unpipelined_cpu },
    Ratio { name: meta::CREATE.name, run: meta::create },
    Ratio { name: users::STAT.name, run: users::stat },
    Ratio { name: users::STAT_PIPELINED.name, run: users::stat_pipelined },
    Ratio { name: users::OPEN.name, run: users::open },
    Ratio { name: users::READ.name, run: users::read },
    Ratio { name: counting::MAPPED.name, run: counting::mapped },
    Ratio { name: counting::TCP.name, run: counting::tcp },
];

/// Name, unit and goal of a ratio.
#[derive(Clone, Copy, Debug)]
struct Spec {
    name: &'static str,
    unit: &'static str,
    goal: Goal,
}

impl Spec {
    /// Measures both sides. Without Citius, its columns stay empty.
    fn measure(self, context: &Context, citius: Option<&mut dyn Side>, baseline: &mut dyn Side) -> Result<Row> {
        let medians = interleave(context.rounds, context.seed, citius, baseline)?;
        Ok(Row::new(self.name, self.unit, self.goal, context.rounds, medians))
    }
}

/// Converts a side to the type that [`Spec::measure`] takes.
fn side<S: Side>(side: &mut Option<S>) -> Option<&mut dyn Side> {
    side.as_mut().map(|side| side as &mut dyn Side)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_distinct() {
        let names: BTreeSet<_> = ALL.iter().map(|ratio| ratio.name).collect();
        assert_eq!(names.len(), ALL.len());
    }
}
