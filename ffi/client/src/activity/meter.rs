//! Counts the traffic of an interface, such as S3 or a mount, and reports it to the leader.

use crate::activity::counts::CallLatencies;
use crate::mapped::mapping::Touch;
use crate::mapped::view::ReadBytes;
use citius_wire::{CallKind, Interface, InterfaceTraffic, Usage};
use core::time::Duration;
use parking_lot::Mutex;

/// The traffic of one server since its last report.
pub struct TrafficMeter(pub(crate) Mutex<InterfaceTraffic>, CallLatencies);

impl TrafficMeter {
    /// Creates a meter. If `url` is given, reports advertise it as the server's address. Such reports require the
    /// cluster's token, and are sent even while the server is idle.
    pub fn new(interface: Interface, url: Option<String>) -> Self {
        let traffic = InterfaceTraffic { urls: Vec::from_iter(url), ..InterfaceTraffic::none(interface) };
        Self(Mutex::new(traffic), CallLatencies::default())
    }

    /// Counts an answered request.
    pub fn count_request(&self, has_failed: bool) {
        let mut traffic = self.0.lock();
        traffic.requests += 1;
        traffic.failures += u64::from(has_failed);
    }

    /// Adds the duration of a request to the histogram of its kind.
    pub fn time_request(&self, kind: CallKind, duration: Duration) {
        self.1.record(kind, duration);
    }

    /// Counts bytes that a program has read. Repeated reads of memory-mapped data are also added to `reread_bytes`.
    /// They never reach the worker, so its counters miss them.
    pub fn count_read(&self, bytes: &ReadBytes) {
        let length = bytes.as_ref().len() as u64;
        let mut traffic = self.0.lock();
        traffic.read_bytes += length;
        if matches!(bytes, ReadBytes::Mapped(view) if view.touch == Touch::Warm) {
            traffic.reread_bytes += length;
        }
    }

    /// Counts bytes that a program has read without reaching this server, for example from the kernel's page cache in
    /// front of a FUSE mount. `is_reread` says that no worker has counted them.
    pub fn count_unseen(&self, bytes: u64, is_reread: bool) {
        let mut traffic = self.0.lock();
        traffic.read_bytes += bytes;
        traffic.reread_bytes += if is_reread { bytes } else { 0 };
    }

    /// Counts bytes that a program has sent.
    pub fn count_written(&self, bytes: usize) {
        self.0.lock().written_bytes += bytes as u64;
    }

    /// Records, for the next report, how many mutating requests each user is running at an S3 endpoint. `size` is the
    /// endpoint's limit on such requests.
    pub fn note_turns(&self, size: u64, usage: &Usage) {
        self.0.lock().turns = Some((size, usage.users().collect()));
    }

    /// Records, for the next report, how many bytes of unverified request bodies each user has buffered.
    pub fn note_buffers(&self, size: u64, usage: &Usage) {
        self.0.lock().buffers = Some((size, usage.users().collect()));
    }

    /// Resets the counts, and returns them unless there is nothing to tell.
    pub(crate) fn take(&self) -> Option<Box<InterfaceTraffic>> {
        let mut traffic = self.0.lock();
        let next = InterfaceTraffic { urls: traffic.urls.clone(), ..InterfaceTraffic::none(traffic.interface) };
        let growth = InterfaceTraffic { latencies: self.1.take(), ..core::mem::replace(&mut *traffic, next) };
        (growth != InterfaceTraffic::none(growth.interface)).then(|| growth.into())
    }
}
