//! The recent history of a cluster. One query a second serves any number of open pages.

use crate::{Cluster, Sample};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::watch;
use utoipa::ToSchema;

pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLES_MAX: usize = 900;

/// One event of the stream.
#[derive(Serialize, ToSchema)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub(crate) enum Event {
    /// The state of the cluster, and its traffic since the previous state.
    Status { cluster: Box<Cluster>, sample: Option<Sample> },
    /// The state could not be read.
    Unavailable { message: String },
}

#[derive(Default)]
pub(crate) struct Monitor {
    history: Mutex<History>,
    /// The newest event, as JSON for superusers, and its sample.
    events: watch::Sender<(String, Option<Sample>)>,
}

#[derive(Default)]
struct History {
    previous: Option<Cluster>,
    samples: VecDeque<Sample>,
}

impl Monitor {
    /// Adds the current state, or the reason why it is unknown.
    pub(crate) fn record(&self, status: Result<Cluster, String>) {
        let event = match status {
            Ok(cluster) => Event::Status { sample: self.history.lock().add(&cluster), cluster: Box::new(cluster) },
            Err(message) => Event::Unavailable { message },
        };
        if self.events.receiver_count() > 0 {
            let text = serde_json::to_string(&event).expect("the model has only keys that are strings");
            self.events.send_replace((text, if let Event::Status { sample, .. } = event { sample } else { None }));
        }
    }

    pub(crate) fn samples(&self) -> Vec<Sample> {
        self.history.lock().samples.iter().cloned().collect()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<(String, Option<Sample>)> {
        self.events.subscribe()
    }
}

impl History {
    fn add(&mut self, cluster: &Cluster) -> Option<Sample> {
        let sample = Sample::between(&self.previous.replace(cluster.clone())?, cluster);
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample.clone());
        Some(sample)
    }
}
