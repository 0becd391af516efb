//! Older and newer releases understand each other, even if only one of them knows some fields of a message.

use crate::every_message::received;
use citius_wire::*;
use rkyv::{Archive, Deserialize, Serialize};

macro_rules! messages {
    ($($item:item)*) => { $(#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)] $item)* };
}

mod older {
    use super::*;

    messages! {
        pub(crate) struct Page { pub(crate) steps: Vec<Step>, pub(crate) rows: Vec<Row> }
        pub(crate) enum Step { Stat { path: String }, List }
        pub(crate) struct Row { pub(crate) length: u64 }
    }
}

mod newer {
    use super::*;

    messages! {
        pub(crate) struct Page {
            pub(crate) steps: Vec<Step>,
            #[rkyv(with = Added<1>)]
            pub(crate) user: String,
            pub(crate) rows: Vec<Row>,
        }
        pub(crate) enum Step {
            Stat { path: String, #[rkyv(with = Added<2>)] lease_ms: u32 },
            List,
            Watch { path: String },
        }
        pub(crate) struct Row { pub(crate) length: u64, #[rkyv(with = Added<3>)] pub(crate) id: u64 }
    }
}

/// A third release, in which `Added` fields are nested: the new field `deleted` holds rows, and each row has the added
/// field `id`.
mod newest {
    use super::*;

    messages! {
        pub(crate) struct Page {
            pub(crate) steps: Vec<newer::Step>,
            #[rkyv(with = Added<4>)]
            pub(crate) deleted: Vec<newer::Row>,
            #[rkyv(with = Added<1>)]
            pub(crate) user: String,
            pub(crate) rows: Vec<newer::Row>,
        }
    }
}

impl_message!(older::Page, newer::Page, newest::Page);

fn frame(message: &impl Encode) -> Vec<u8> {
    let mut frame = Vec::new();
    Encoder::default().encode(&mut frame, Kind::List, Flags::REPLY, 7, message, 0);
    frame
}

fn read<T: Message>(frame: &[u8]) -> Result<T, FrameError> {
    received(frame).next_head().unwrap().unwrap().read()
}

const PATH: &str = "/data/warehouse/table";

fn older_page() -> older::Page {
    let steps = vec![older::Step::List, older::Step::Stat { path: PATH.into() }];
    older::Page { steps, rows: vec![older::Row { length: 9 }; 3] }
}

fn newer_page(user: &str, lease_ms: u32, ids: [u64; 3]) -> newer::Page {
    let steps = vec![newer::Step::List, newer::Step::Stat { path: PATH.into(), lease_ms }];
    newer::Page { steps, user: user.into(), rows: ids.map(|id| newer::Row { length: 9, id }).into() }
}

fn newest_page() -> newest::Page {
    let newer::Page { steps, user, rows } = newer_page("ada", 2000, [5, 0, 7]);
    newest::Page { steps, deleted: vec![newer::Row { length: 1, id: 6 }], user, rows }
}

#[test]
fn an_older_reader_ignores_added_fields() {
    assert_eq!(read(&frame(&newest_page())), Ok(older_page()));
    assert_eq!(read(&frame(&newest_page())), Ok(newer_page("ada", 2000, [5, 0, 7])));
}

#[test]
fn a_newer_reader_sees_defaults() {
    assert_eq!(read(&frame(&older_page())), Ok(newer_page("", 0, [0; 3])));
    let page = newest::Page { deleted: Vec::new(), ..newest_page() };
    assert_eq!(read(&frame(&newer_page("ada", 2000, [5, 0, 7]))), Ok(page));
}

#[test]
fn added_fields_arrive_and_leave_nothing_in_the_encoder() {
    let mut encoder = Encoder::default();
    let mut frames = Vec::new();
    (0..2).for_each(|_| encoder.encode(&mut frames, Kind::List, Flags::REPLY, 7, &newest_page(), 0));
    encoder.encode(&mut frames, Kind::List, Flags::REPLY, 7, &older_page(), 0);
    assert_eq!(frames, [frame(&newest_page()), frame(&newest_page()), frame(&older_page())].concat());
    assert_eq!(read(&frames), Ok(newest_page()));
}

#[test]
fn default_values_change_no_byte() {
    assert_eq!(frame(&newer_page("", 0, [0; 3])), frame(&older_page()));
}

#[test]
fn the_table_has_golden_bytes() {
    assert_eq!(
        blake3::hash(&frame(&newest_page())).to_hex().as_str(),
        "3f20bb97054a0174ecc1e28cc1d9e097286c37a704f989fb8c83f0ec44d9da1a"
    );
}

#[test]
fn a_damaged_table_causes_no_panic() {
    let good = frame(&newest_page());
    let (prelude, header) = good.split_first_chunk().unwrap();
    let prelude = Prelude::parse(prelude).unwrap();
    let changes = (0..header.len()).flat_map(|at| [0, 1, 0x7f, 0x80, 0xff].map(|byte| (at, byte)));
    let refused = changes.filter(|&(at, byte)| {
        let mut header = header.to_vec();
        header[at] = byte;
        Head { prelude, header: &header }.read::<newest::Page>().is_err()
    });
    assert!(refused.count() > 100);
    assert!(Head { prelude, header: &[] }.read::<Done>().is_err());
}

#[test]
fn an_unknown_variant_or_kind_spoils_only_its_own_frame() {
    let watch = newer::Page { steps: vec![newer::Step::Watch { path: PATH.into() }], ..newer_page("", 0, [0; 3]) };
    let mut frames = frame(&watch);
    Encoder::default().encode(&mut frames, Kind::Unknown(200), Flags::default(), 8, &watch, 3);
    frames.extend([&b"abc"[..], &frame(&older_page())].concat());
    let mut buffer = received(&frames);
    assert!(buffer.next_frame().unwrap().unwrap().0.read::<older::Page>().is_err());
    assert_eq!(buffer.next_frame().unwrap().unwrap().0.prelude.kind, Kind::Unknown(200));
    assert_eq!(buffer.next_frame().unwrap().unwrap().0.read(), Ok(older_page()));
}

/// `Added<N>` fields are identified on the wire only by `N`, so two fields with the same number would be confused.
#[test]
fn each_added_field_of_the_protocol_has_its_own_number() {
    let mut numbers = std::collections::BTreeSet::new();
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src")).unwrap() {
        let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
        let attributes = text.lines().filter(|line| line.trim().starts_with("#[rkyv("));
        for (_, rest) in attributes.filter_map(|line| line.split_once("Added<")) {
            assert!(numbers.insert(rest.to_owned()), "Added<{rest} is used twice");
        }
    }
}
