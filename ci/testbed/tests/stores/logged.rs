//! Captures the log, so that tests can check that it contains no secrets.

use std::{
    fmt::Write,
    sync::{Arc, Mutex, OnceLock},
};

/// Everything that this process logs, at every level and with all fields.
#[derive(Clone, Default)]
pub(crate) struct CapturedLog(Arc<Mutex<String>>);

impl CapturedLog {
    /// The log of this process, from the first call on. It must be global: with a subscriber per thread, a log
    /// statement that another thread reaches first would be cached as disabled.
    pub(crate) fn of_process() -> Self {
        static LOG: OnceLock<CapturedLog> = OnceLock::new();
        let begin = || {
            let log = Self::default();
            tracing::subscriber::set_global_default(log.clone()).unwrap();
            log::set_logger(Box::leak(Box::new(log.clone()))).unwrap();
            log::set_max_level(log::LevelFilter::Trace);
            log
        };
        LOG.get_or_init(begin).clone()
    }

    /// The whole log.
    pub(crate) fn text(&self) -> String {
        self.0.lock().unwrap().clone()
    }
}

/// The library for Amazon's credentials writes to `log` instead of `tracing`.
impl log::Log for CapturedLog {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.target().starts_with("reqsign")
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            writeln!(self.0.lock().unwrap(), "{}: {}", record.target(), record.args()).unwrap();
        }
    }

    fn flush(&self) {}
}

impl tracing::field::Visit for CapturedLog {
    fn record_debug(&mut self, field: &tracing::field::Field, value: &dyn std::fmt::Debug) {
        writeln!(self.0.lock().unwrap(), "{field}={value:?}").unwrap();
    }
}

impl tracing::Subscriber for CapturedLog {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, span: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        span.record(&mut self.clone());
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _: &tracing::span::Id, values: &tracing::span::Record<'_>) {
        values.record(&mut self.clone());
    }

    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}

    fn event(&self, event: &tracing::Event<'_>) {
        event.record(&mut self.clone());
    }

    fn enter(&self, _: &tracing::span::Id) {}

    fn exit(&self, _: &tracing::span::Id) {}
}
