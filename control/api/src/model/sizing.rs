//! Whether the cache has the right size.

use super::Problem;
use crate::text::human_bytes;
use citius_wire::{PREDICTED_SIZES, Prediction};
use serde::Serialize;
use utoipa::ToSchema;

/// A cache is too small if a larger one would hit this much more of the read bytes.
const GAIN_MIN: f64 = 0.1;

/// The hit ratios that the recent reads would have had with other sizes of the cache.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Sizing {
    /// From a quarter to eight times the present size; empty without recent reads.
    pub predictions: Vec<PredictedHits>,
    /// Set if the cache is too small.
    pub shortage: Option<Problem>,
}

/// The prediction for one size.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct PredictedHits {
    /// The size, as a multiple of the present one.
    pub factor: f64,
    /// The size of the workers' disks, or of their memory if that is larger.
    pub capacity_bytes: u64,
    /// From 0 to 1.
    pub hit_ratio: f64,
}

impl Sizing {
    pub(super) fn new(prediction: &Prediction, capacity_bytes: u64) -> Self {
        let at = |(hit_ratio, factor)| PredictedHits {
            factor,
            capacity_bytes: (capacity_bytes as f64 * factor) as u64,
            hit_ratio,
        };
        let predictions = Vec::from_iter(prediction.hit_ratios().into_iter().flatten().zip(PREDICTED_SIZES).map(at));
        Self { shortage: shortage(&predictions), predictions }
    }
}

/// Names the smallest size that comes close to the best hit ratio.
fn shortage(predictions: &[PredictedHits]) -> Option<Problem> {
    let mut sizes = predictions.iter().skip_while(|size| size.factor < 1.0);
    let present = sizes.next()?;
    let best = sizes.clone().map(|size| size.hit_ratio).fold(0.0, f64::max);
    if best < present.hit_ratio + GAIN_MIN {
        return None;
    }
    let enough = sizes.find(|size| size.hit_ratio > best - GAIN_MIN / 2.0)?;
    let describe =
        |size: &PredictedHits| format!("{:.0}% with {}", 100.0 * size.hit_ratio, human_bytes(size.capacity_bytes));
    Some(Problem {
        message: format!(
            "the cache is too small: its hit ratio is {}, and would be {}",
            describe(present),
            describe(enough)
        ),
        advice: Some("add workers, or restart them with more `--memory` or with `--tier ssd=DIR:SIZE`".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_is_too_small_only_if_a_larger_one_would_hit_more() {
        let message = |read_bytes, missed_bytes| {
            Sizing::new(&Prediction { read_bytes, missed_bytes }, 100).shortage.map(|problem| problem.message)
        };
        assert_eq!(
            [message(0, [0; 6]), message(100, [100; 6]), message(100, [90, 80, 29, 20, 20, 20])],
            [None, None, None]
        );
        let expected = "the cache is too small: its hit ratio is 30% with 100 B, and would be 78% with 400 B";
        assert_eq!(message(100, [90, 80, 70, 50, 22, 20]).unwrap(), expected);
    }
}
