//! Samples of the metadata of files.

use super::NOW_MS;
use citius_wire::*;

pub(super) fn attributes() -> Box<citius_wire::Attributes> {
    let owner = Some("ada".into());
    let group = Some("engineers".into());
    Box::new(citius_wire::Attributes {
        owner,
        group,
        mode: Some(0o640),
        modified: None,
        accessed: Some(citius_wire::Time::from_ms(NOW_MS)),
    })
}

pub(super) fn file_info() -> FileInfo {
    FileInfo {
        path: "a b".into(),
        kind: EntryKind::File,
        length: 5,
        modified_ms: 1_800_000_000_000,
        version: FileKey([2; 16]),
        persistence: Persistence::MemoryOnly,
        block_bytes: 64 << 20,
        mount: MountId(1),
        is_mount: false,
        attributes: Some(attributes()),
        has_acl: false,
        etag: None,
        own: Default::default(),
    }
}

pub(super) fn directory_info() -> FileInfo {
    FileInfo {
        path: "/".into(),
        kind: EntryKind::Directory,
        length: 0,
        modified_ms: 0,
        version: FileKey([0; 16]),
        persistence: Persistence::Persisted,
        block_bytes: 0,
        mount: MountId(0),
        is_mount: true,
        attributes: None,
        has_acl: false,
        etag: None,
        own: Default::default(),
    }
}

/// Adds samples of the create, close and mkdir messages that carry attributes or `WriteTerms`.
pub(super) fn samples(s: &mut super::Samples) {
    let file = FileKey([2; 16]);
    let write_type = WriteType::Through;
    let attributes = Attributes { modified: Some(Time::from_ns(1_000_000_007)), ..*attributes() };
    let terms = Some(WriteTerms { id: Some(StableId(3)), is_open: true, ..attributes.clone().into() }.into());
    let given = Some(WriterAttributes { user: "ada".into(), attributes: attributes.clone() }.into());
    let worker = WorkerId(1);
    let incarnation = Incarnation(5);
    let operations = vec![
        Operation::Create {
            path: "/a".into(),
            overwrite: true,
            parents: false,
            write_type,
            block_bytes: 0,
            terms,
            claiming: Default::default(),
        },
        Operation::Complete { file, length: 5, attributes: Some(attributes.clone().into()), after: None },
        Operation::Mkdir { path: "/d".into(), parents: false, attributes: Some(attributes.clone().into()) },
        Operation::PublishIntent {
            file,
            length: 5,
            record: vec![],
            worker,
            incarnation,
            attributes: given,
            staged_attributes: None,
        },
    ];
    s.ask("batch.terms", &Batch { first: Serial(1), operations }, &[]);
    let extended = vec![("user.a".into(), Some(vec![1]))];
    let change =
        Box::new(citius_wire::AttributeChange { attributes: attributes.clone(), extended, ..Default::default() });
    let staged_attributes = Some(change.clone());
    let intent = Operation::PublishIntent {
        file,
        length: 5,
        record: vec![],
        worker,
        incarnation,
        attributes: None,
        staged_attributes,
    };
    s.ask("batch.staged_attributes", &Batch { first: Serial(1), operations: vec![intent] }, &[]);
    let link =
        citius_wire::Link { length: 4, modified: Time::from_ns(1_000_000_007), end: citius_wire::LinkEnd::Inside };
    let own =
        citius_wire::OwnAttributes { mode: Some(0o750), extra_ns: 9, link: Some(link.into()), ..Default::default() };
    let results = vec![Ok(Outcome::AttributesToSet(change)), Ok(Outcome::Info(FileInfo { own, ..file_info() }))];
    s.answer::<Batch>("batch.own_attributes", Ok(BatchReply { results }), &[]);
    let own = citius_wire::OwnAttributes { has_other_names: true, ..Default::default() };
    let results = vec![Ok(Outcome::Info(FileInfo { own, ..file_info() }))];
    s.answer::<Batch>("batch.other_names", Ok(BatchReply { results }), &[]);
    let terms = WriteTerms { link_of: Some("/a".into()), ..WriteTerms::default() };
    let link = Operation::Object(
        citius_wire::ObjectOperation::Change(citius_wire::ObjectChange::SetTerms(file, terms)).into(),
    );
    s.ask("batch.link_of", &Batch { first: Serial(1), operations: vec![link] }, &[]);
    let closing = Closing { attributes, metadata: Some(vec![("content-type".into(), "text/plain".into())]) };
    s.ask("publish.closing", &Publish { handle: Handle(1), length: 5, closing: closing.clone() }, &[]);
    s.ask("put.closing", &Put { capability: vec![].into(), incarnation, must_sync: false, crc: 0, closing }, &[]);
}
