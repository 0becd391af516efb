//! Periodically publishes log files that programs keep open, so that other clients see the new lines. `tree/logs`
//! decides which files and when.

use super::descriptors::outputs_among;
use super::server::Server;
use crate::tree::{LOG_CHECK_INTERVAL, LogKind, NodeId};
use std::sync::Arc;

impl Server {
    /// Periodically uploads log files that programs keep open, so that other clients see the new lines. Never returns.
    /// Each upload runs as its own task, because cancelling it would lose the file's buffered writes.
    pub(super) async fn publish_logs(self: &Arc<Self>) {
        loop {
            tokio::time::sleep(LOG_CHECK_INTERVAL).await;
            let publish = |node, kind| drop(tokio::spawn(Arc::clone(self).publish_log(node, kind)));
            let mut candidates = Vec::new();
            for (node, kind) in self.vfs.due_logs() {
                match kind {
                    LogKind::Appended => publish(node, kind),
                    LogKind::Output(threads) => candidates.push((node, threads)),
                }
            }
            for (node, threads) in outputs_among(candidates, self.number.clone()).await {
                publish(node, LogKind::Output(threads));
            }
        }
    }

    async fn publish_log(self: Arc<Self>, node: NodeId, kind: LogKind) {
        let Some(_work) = self.begin_own_work() else { return };
        if let Err(error) = self.vfs.publish_log(node, &kind).await {
            let inode = node.inode_number();
            tracing::warn!(inode, %error, "cannot publish a log yet; its bytes are kept unless its writer gets an error");
        }
        self.drop_stale_pages(node).await;
    }
}
