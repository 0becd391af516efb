//! The health of a cluster.

use super::Worker;
use citius_client::ClusterInfo;
use serde::Serialize;
use utoipa::ToSchema;

/// A worker that has been gone for longer is taken to be retired.
const LOST_WORKER_MS_MAX: u64 = 15 * 60_000;

/// A summary for operators.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Health {
    /// The state in one word.
    pub state: HealthState,
    /// Everything that needs attention.
    pub problems: Vec<Problem>,
}

/// How well a cluster works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum HealthState {
    /// There is no problem.
    Healthy,
    /// It serves, but has problems.
    Degraded,
    /// No file can be read or written.
    Unavailable,
}

/// Something that needs attention. Commands stand between backquotes.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Problem {
    /// The problem.
    pub message: String,
    /// The next step.
    pub advice: Option<String>,
}

impl Health {
    pub(super) fn new(warnings: &[String], workers: &[Worker]) -> Self {
        let warnings = warnings.iter().filter(|warning| !warning.starts_with(ClusterInfo::IN_PROGRESS));
        let lost = workers.iter().filter(|worker| !worker.live && worker.seen_ms_ago < LOST_WORKER_MS_MAX);
        let problems: Vec<_> =
            warnings.map(|warning| Problem::of_warning(warning)).chain(lost.map(Problem::of_lost)).collect();
        // A cluster can be open on purpose.
        let works_well = problems.iter().all(|problem| problem.message.starts_with(ClusterInfo::STILL_OPEN));
        let state = match (workers.iter().any(|worker| worker.live), works_well) {
            (false, _) => HealthState::Unavailable,
            (true, false) => HealthState::Degraded,
            (true, true) => HealthState::Healthy,
        };
        Self { state, problems }
    }
}

impl Problem {
    fn of_warning(warning: &str) -> Self {
        let (message, advice) = warning.rsplit_once("; ").unzip();
        Self { message: message.unwrap_or(warning).to_owned(), advice: advice.map(str::to_owned) }
    }

    fn of_lost(worker: &Worker) -> Self {
        Self {
            message: format!("the worker at {} has left the cluster", worker.data),
            advice: Some("unless it was retired, read its log and start `citius worker` there again".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_split_and_work_in_progress_is_no_problem() {
        let health = Health::new(&["a; b; do c".to_owned(), format!("{}d", ClusterInfo::IN_PROGRESS)], &[]);
        let [Problem { message, advice }] = &health.problems[..] else { panic!("{health:?}") };
        assert_eq!((message.as_str(), advice.as_deref()), ("a; b", Some("do c")));
        assert_eq!(health.state, HealthState::Unavailable);
    }
}
