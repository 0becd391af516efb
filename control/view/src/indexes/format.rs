//! The format of an attribute object: a hidden JSON object in a bucket, with the attributes of one directory's
//! children. docs/attributes.md describes it.
//!
//! Readers ignore fields that they do not know. So a release that adds a field which restricts access must raise
//! [`FORMAT`]. Older releases then close the directory, and do not replace its index.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use citius_understore::{TOKEN_BYTES_MAX, check_component};
use citius_wire::{Attributes, Basis, Stamp, Stamped, StoredEntry, Time};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Citius 0.1.0 wrote format 1, whose stamps have fewer fields.
const FORMAT: u32 = 2;

/// The stored attributes of a directory's children, by name. If the directory is the root of a mount, its own
/// attributes are under the empty name.
pub type IndexEntries = BTreeMap<String, StoredEntry>;

type Fields = BTreeMap<String, Value>;

/// The fields of an index that a later release has added. A rewrite keeps them, except those of stamps, which describe
/// one version of an object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UnknownFields {
    of_document: Fields,
    of_entries: BTreeMap<String, Fields>,
}

impl UnknownFields {
    /// Drops the fields of entries that are gone, so that no new file of the same name gets them.
    pub(super) fn retain_for(&mut self, entries: &IndexEntries) {
        self.of_entries.retain(|name, _| entries.contains_key(name));
    }
}

#[derive(Serialize, Deserialize)]
struct Document {
    format: u32,
    entries: BTreeMap<String, Record>,
    #[serde(flatten)]
    unknown: Fields,
}

/// The JSON form of one entry.
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct Record {
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    /// The mode in octal.
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mtime_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mtime_extra_ns: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mtime_valid_until_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    atime_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    atime_extra_ns: Option<u32>,
    /// The extended attributes, with their values in Base64.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    xattrs: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stamp: Option<StampRecord>,
    #[serde(flatten)]
    unknown: Fields,
}

#[derive(Serialize, Deserialize)]
struct StampRecord {
    mtime_ms: u64,
    at_ms: u64,
    of: Subject,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    guarded: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    label_unknown: bool,
}

/// Identifies the directory or object version to which a stored modification time applies. A version's identifier, such
/// as an ETag, is kept as a string rather than bytes, because it is text in all object stores.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Subject {
    Directory,
    Version(String),
    CopyOf(String),
}

pub(super) fn encode(entries: &IndexEntries, unknown: &UnknownFields) -> Vec<u8> {
    let record = |(name, entry): (&String, &StoredEntry)| {
        (name.clone(), Record::of(entry.clone(), unknown.of_entries.get(name).cloned().unwrap_or_default()))
    };
    let entries = entries.iter().map(record).collect();
    let document = Document { format: FORMAT, entries, unknown: unknown.of_document.clone() };
    serde_json::to_vec(&document).expect("all keys are text")
}

/// Parses an attribute object.
///
/// # Errors
/// Returns a description of the problem if the JSON is malformed, has another format version, or has an invalid entry.
pub(super) fn decode(content: &[u8]) -> Result<(IndexEntries, UnknownFields), String> {
    let Document { format, entries, unknown } = serde_json::from_slice(content).map_err(|error| {
        // Only the position is reported, because the parser's message may quote the document, which not every user may
        // read.
        format!("it is no document of format {FORMAT} (line {}, column {})", error.line(), error.column())
    })?;
    if !(1..=FORMAT).contains(&format) {
        return Err(format!("it has the format {format}, and this release reads {FORMAT}"));
    }
    let with_unknown = entries.iter().filter(|(_, record)| !record.unknown.is_empty());
    let of_entries = with_unknown.map(|(name, record)| (name.clone(), record.unknown.clone())).collect();
    let decode_entry = |(name, record): (String, Record)| {
        let is_name = name.is_empty() || check_component(&name).is_ok();
        let entry = record.into_entry().filter(|entry| is_name && entry.check().is_ok());
        Ok((name, entry.ok_or("one of its entries is invalid")?))
    };
    let entries = entries.into_iter().map(decode_entry).collect::<Result<_, String>>()?;
    Ok((entries, UnknownFields { of_document: unknown, of_entries }))
}

impl Record {
    fn of(StoredEntry { attributes, time_valid_until_ms, extended, stamp }: StoredEntry, unknown: Fields) -> Self {
        let text = |token: Vec<u8>| String::from_utf8_lossy(&token).into_owned();
        let extra_ns = |time: Time| Some(time.extra_ns).filter(|ns| *ns > 0);
        Self {
            owner: attributes.owner,
            group: attributes.group,
            mode: attributes.mode.map(|mode| format!("{mode:o}")),
            mtime_ms: attributes.modified.map(|time| time.ms),
            mtime_extra_ns: attributes.modified.and_then(extra_ns),
            mtime_valid_until_ms: time_valid_until_ms,
            atime_ms: attributes.accessed.map(|time| time.ms),
            atime_extra_ns: attributes.accessed.and_then(extra_ns),
            xattrs: extended.into_iter().map(|(name, value)| (name, BASE64.encode(value))).collect(),
            stamp: stamp.map(|stamp| StampRecord {
                mtime_ms: stamp.modified_ms,
                at_ms: stamp.stamped_ms,
                guarded: stamp.is_guarded,
                label_unknown: stamp.basis == Basis::Rename,
                of: match stamp.subject {
                    Stamped::Directory => Subject::Directory,
                    Stamped::Version(token) => Subject::Version(text(token)),
                    Stamped::CopyOf(token) => Subject::CopyOf(text(token)),
                },
            }),
            unknown,
        }
    }

    fn into_entry(self) -> Option<StoredEntry> {
        let mode = self.mode.map(|mode| u32::from_str_radix(&mode, 8)).transpose().ok()?;
        let extended = self.xattrs.into_iter().map(|(name, value)| Some((name, BASE64.decode(value).ok()?)));
        let token = |text: String| (text.len() <= TOKEN_BYTES_MAX).then(|| text.into_bytes());
        let stamp = match self.stamp {
            None => None,
            Some(StampRecord { mtime_ms, at_ms, of, guarded, label_unknown }) => {
                let subject = match of {
                    Subject::Directory => Stamped::Directory,
                    Subject::Version(text) => Stamped::Version(token(text)?),
                    Subject::CopyOf(text) => Stamped::CopyOf(token(text)?),
                };
                let basis = if label_unknown { Basis::Rename } else { Basis::Write };
                Some(Stamp { modified_ms: mtime_ms, stamped_ms: at_ms, subject, basis, is_guarded: guarded })
            }
        };
        Some(StoredEntry {
            attributes: Attributes {
                owner: self.owner,
                group: self.group,
                mode,
                modified: self
                    .mtime_ms
                    .map(|ms| Time { extra_ns: self.mtime_extra_ns.unwrap_or(0), ..Time::from_ms(ms) }),
                accessed: self
                    .atime_ms
                    .map(|ms| Time { extra_ns: self.atime_extra_ns.unwrap_or(0), ..Time::from_ms(ms) }),
            },
            time_valid_until_ms: self.mtime_ms.map(|_| self.mtime_valid_until_ms.unwrap_or(0)),
            extended: extended.collect::<Option<_>>()?,
            stamp,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GOLDEN: &str = concat!(
        r#"{"format":2,"entries":{"d":{"stamp":{"mtime_ms":5,"at_ms":5,"of":"directory"}},"#,
        r#""run":{"owner":"alice","group":"staff","mode":"750","mtime_ms":1,"mtime_extra_ns":6,"#,
        r#""mtime_valid_until_ms":2,"atime_ms":3,"#,
        r#""xattrs":{"user.a":"AP8="},"stamp":{"mtime_ms":4,"at_ms":5,"of":{"version":"\"etag\""},"guarded":true}}}}"#,
    );

    #[test]
    fn reads_and_writes_the_documented_form() {
        let (entries, unknown) = decode(GOLDEN.as_bytes()).unwrap();
        assert_eq!(entries["run"].attributes.mode, Some(0o750));
        assert_eq!(entries["run"].extended, [("user.a".to_owned(), vec![0, 255])]);
        assert_eq!(encode(&entries, &unknown), GOLDEN.as_bytes());
        let old = GOLDEN.replace(r#""format":2"#, r#""format":1"#).replace(r#","guarded":true"#, "");
        assert_eq!(decode(old.as_bytes()).unwrap().0["run"].attributes, entries["run"].attributes);
    }

    #[test]
    fn ignores_the_fields_of_a_later_release_and_keeps_them_with_their_entry() {
        let kept = GOLDEN.replace("true}}}}", r#"true},"tier":[1]}},"writer":{"release":9}}"#);
        let later = kept.replace(r#""guarded""#, r#""crc":7,"guarded""#);
        let (entries, mut unknown) = decode(later.as_bytes()).unwrap();
        assert_eq!(entries, decode(GOLDEN.as_bytes()).unwrap().0);
        assert_eq!(encode(&entries, &unknown), kept.as_bytes());
        unknown.retain_for(&IndexEntries::new());
        assert_eq!(encode(&entries, &unknown), kept.replace(r#","tier":[1]"#, "").as_bytes());
    }

    #[test]
    fn refuses_what_no_user_could_have_set() {
        let changes = [
            (r#""format":2"#, r#""format":3"#),
            (r#""750""#, r#""17777""#),
            (r#"_ns":6"#, r#"_ns":1000000"#),
            (r#""run""#, r#""a/b""#),
            (r#""run""#, r#""..""#),
            ("user.a", "system.citius.ttl-owner"),
            ("user.a", "system.citius.acl.access"),
            (r#""at_ms":5"#, r#""at_ms":18446744073709551615"#),
        ];
        for (old, new) in changes {
            assert!(decode(GOLDEN.replace(old, new).as_bytes()).is_err(), "{new}");
        }
    }

    proptest! {
        #[test]
        fn a_damaged_document_is_refused_or_valid(at in 0..GOLDEN.len(), byte: u8) {
            let mut content = GOLDEN.as_bytes().to_vec();
            content[at] = byte;
            if let Ok((entries, unknown)) = decode(&content) {
                prop_assert_eq!(decode(&encode(&entries, &unknown)), Ok((entries, unknown)));
            }
        }
    }
}
