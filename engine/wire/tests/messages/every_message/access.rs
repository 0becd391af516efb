//! A sample of every message about a worker's access to under-stores.

use citius_wire::*;

const FOLDER: FolderId = FolderId { boot: [4; 16], device: 5, inode: 6 };

pub(super) fn batch() -> Batch {
    let worker = WorkerId(1);
    let incarnation = Incarnation(2);
    let mount = MountId(3);
    let samples = [None, Some(FolderSample::Entry { name: "a b".into(), inode: 7 }), Some(FolderSample::Empty)];
    let compare = |sample| {
        let same_as = Some(FolderId { device: 8, ..FOLDER });
        Operation::CompareFolder(
            FolderComparison { worker, incarnation, mount, folder: FOLDER, same_as, sample }.into(),
        )
    };
    let report = AccessReport { worker, incarnation, faults: vec![(mount, "no".into())] };
    let operations = samples.into_iter().map(compare).chain([Operation::ReportAccess(report.into())]);
    Batch { first: Serial(1), operations: operations.collect() }
}

pub(super) fn reply() -> BatchReply {
    BatchReply { results: vec![Ok(Outcome::SameFolder(Some(FOLDER.into()))), Ok(Outcome::SameFolder(None))] }
}
