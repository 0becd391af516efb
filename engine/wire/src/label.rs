//! Labels: the kind, rights and time of a file in the user metadata of its object, where they change in one step with
//! the content.
//!
//! | key | written by | value |
//! |---|---|---|
//! | `citius-attributes` | Citius | `mode=640;owner=alice;group=staff;mtime=1798761600.5;acl=user::rw-,…`, all optional |
//! | `mode` | s3fs, GeeseFS, rclone, Citius | `st_mode`. rclone writes it in octal, the others in decimal |
//! | `mtime` | the same | seconds since 1970. Citius reads only its own time, which its listings can show too |
//! | `--symlink-target` | GeeseFS | the target of a link whose object is empty |
//!
//! Citius writes `mode` in octal with a leading zero, the only form that all three programs read alike.
//!
//! Readers ignore fields that they do not know, and a new label does not repeat them. So a release that adds a field
//! which restricts access must also write `format=2`, which closes the file for older releases.

use crate::acl::Acl;
use crate::attributes::{AttributeChange, Attributes, SYMLINK_MODE, Time};
use crate::objects::Properties;
use core::fmt::Write;
use rkyv::{Archive, Deserialize, Serialize};

/// The property with Citius' own part of a label. Clients can neither set it nor see it at the S3 endpoint.
pub const LABEL_PROPERTY: &str = "x-amz-meta-citius-attributes";
/// The properties in which Citius repeats the mode and the time for other programs.
pub const POSIX_PROPERTIES: [&str; 2] = [MODE, MTIME];
const MODE: &str = "x-amz-meta-mode";
const MTIME: &str = "x-amz-meta-mtime";
const LINK_TARGET: &str = "x-amz-meta---symlink-target";
/// Swift's limit on a value, which is the lowest of all stores.
const VALUE_BYTES_MAX: usize = 256;

const TYPE_BITS: u32 = 0o170_000;
const REGULAR_FILE: u32 = 0o100_000;
const DIRECTORY: u32 = 0o040_000;
const DEFAULT_MODE: u32 = 0o644;
const OWNER_ONLY: u32 = 0o700;
const NS_PER_SECOND: u64 = 1_000_000_000;

/// The attributes that an object has in its metadata.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Label {
    /// A label has no access time. Only Citius' own has an owner, a group or a modification time.
    pub attributes: Attributes,
    /// An extended access ACL.
    pub acl: Option<Acl>,
    /// The program that has written it.
    pub author: LabelAuthor,
    /// The target of a link that does not have it as content.
    pub link_target: Option<String>,
}

/// The program that has written a label.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LabelAuthor {
    /// s3fs, GeeseFS or rclone, whose keys can only narrow rights.
    #[default]
    Other,
    /// Citius, whose label has all rights of the file.
    Citius {
        /// Whether another program has taken rights away since.
        is_narrowed: bool,
    },
}

impl Label {
    /// Reads the label in an object's metadata. Returns `None` if there is none. A label that cannot be parsed keeps
    /// all users out, because it might restrict access.
    pub fn read(metadata: &[(String, String)]) -> Option<Self> {
        let Some(own) = find(metadata, LABEL_PROPERTY) else { return Self::read_foreign(metadata) };
        let mut label = Self::parse(own).unwrap_or_else(|| Self::own(Attributes::of_mode(Some(0)), None));
        // Another program may have changed its own key since.
        if let Some(theirs) = Self::read_foreign(metadata) {
            label.link_target = theirs.link_target;
            let (own, foreign) = (label.attributes.mode, theirs.attributes.mode);
            let is_narrowed = foreign.is_some_and(|foreign| own.unwrap_or(DEFAULT_MODE) & 0o777 & !foreign != 0);
            label.author = LabelAuthor::Citius { is_narrowed };
            label.attributes.mode = match (own, foreign) {
                (Some(SYMLINK_MODE), _) | (_, Some(SYMLINK_MODE)) => Some(SYMLINK_MODE),
                (Some(own), Some(theirs)) => Some(own & (theirs | 0o7000)),
                (own, theirs) => own.or(theirs.map(|mode| mode & DEFAULT_MODE)),
            };
        }
        Some(label)
    }

    /// Like [`Self::read`], for the keys of other programs alone. Their default mode says nothing.
    pub fn read_foreign(metadata: &[(String, String)]) -> Option<Self> {
        let link_target = find(metadata, LINK_TARGET).and_then(unescape).filter(|target| !target.is_empty());
        let mode = if link_target.is_some() { SYMLINK_MODE } else { parse_foreign_mode(find(metadata, MODE)?)? };
        let mode = if mode & TYPE_BITS == SYMLINK_MODE & TYPE_BITS { SYMLINK_MODE } else { mode & 0o777 };
        let attributes = Attributes::of_mode(Some(mode).filter(|mode| *mode != DEFAULT_MODE));
        Some(Self { attributes, link_target, ..Self::default() })
    }

    /// Reads the rights that another program has put into a directory's marker. s3fs 1.90 writes them in decimal, and
    /// after a mkdir without the type.
    pub fn mode_of_marker(metadata: &[(String, String)]) -> Option<u32> {
        let text = find(metadata, MODE)?;
        let decimal =
            text.parse::<u32>().ok().filter(|mode| !text.starts_with('0') && mode & TYPE_BITS & !DIRECTORY == 0);
        Some(decimal.or_else(|| u32::from_str_radix(text, 8).ok())? & 0o777)
    }

    /// Returns the part of a file's attributes that its label holds. If they do not fit, the label leaves only the
    /// owner in, and the rest is in the index alone.
    pub fn held_of(change: &AttributeChange) -> AttributeChange {
        let modified = change.attributes.modified.filter(|time| !time.is_automatic);
        let attributes = Attributes { modified, accessed: None, ..change.attributes.clone() };
        let mut label = Self::own(attributes, change.access_acl.clone().filter(Acl::is_extended));
        if label.text().len() > VALUE_BYTES_MAX {
            let mode = label.attributes.mode.unwrap_or(DEFAULT_MODE);
            label.attributes.mode = Some(if label.is_link() { mode } else { mode & OWNER_ONLY });
            (label.acl, label.attributes.group) = (None, None);
        }
        if label.text().len() > VALUE_BYTES_MAX {
            label.attributes.owner = None;
        }
        label.into_change()
    }

    /// Returns the attributes in Citius' own key, as [`Self::held_of`] has returned them.
    pub fn held_in(metadata: &[(String, String)]) -> AttributeChange {
        find(metadata, LABEL_PROPERTY).and_then(Self::parse).map(Self::into_change).unwrap_or_default()
    }

    /// Returns Citius' own property for attributes from [`Self::held_of`], or `None` if there are none.
    pub fn own_property(held: &AttributeChange) -> Option<(String, String)> {
        let label = Self::own(held.attributes.clone(), held.access_acl.clone());
        (!label.is_empty()).then(|| (LABEL_PROPERTY.to_owned(), label.text()))
    }

    /// Gives an object's metadata the label for attributes from [`Self::held_of`]. Stores leave out what exceeds their
    /// limit, so Citius' own key comes first, and the keys that only repeat it for other programs come last. If the
    /// writer has given such keys, they stay unchanged.
    pub fn write(held: &AttributeChange, metadata: &mut Properties) {
        metadata.retain(|(name, _)| name != LABEL_PROPERTY);
        let mode = held.attributes.mode.filter(|mode| *mode != DEFAULT_MODE);
        let mode = mode.map(|mode| if mode == SYMLINK_MODE { mode } else { REGULAR_FILE | mode & 0o777 });
        let shared = [(MODE, mode.map(|mode| format!("0{mode:o}"))), (MTIME, held.attributes.modified.map(seconds))];
        let shared = shared.into_iter().filter(|(name, _)| find(metadata, name).is_none());
        let shared: Properties = shared.filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
        metadata.splice(..0, Self::own_property(held));
        metadata.extend(shared);
    }

    /// Whether it says nothing but the defaults.
    pub fn is_empty(&self) -> bool {
        self.attributes.is_empty() && self.acl.is_none()
    }

    /// Whether the object is a symbolic link.
    pub fn is_link(&self) -> bool {
        self.attributes.mode == Some(SYMLINK_MODE)
    }

    /// Whether the object must not be served until the master knows this label: it is a link, or some user may not
    /// read it.
    pub fn guards(&self) -> bool {
        self.is_link() || self.acl.is_some() || self.attributes.mode.is_some_and(|mode| mode & 0o044 != 0o044)
    }

    /// Whether the label alone lets a user read the object.
    pub fn is_readable_by(&self, user: &crate::User) -> bool {
        let Attributes { owner, group, mode, .. } = self.attributes.clone();
        let access = self.acl.clone().unwrap_or_else(|| Acl::of_mode(mode.unwrap_or(DEFAULT_MODE)));
        crate::Permissions { owner, group, flags: 0, access, default: Acl::default() }.is_readable_by(user)
    }

    fn own(attributes: Attributes, acl: Option<Acl>) -> Self {
        Self { attributes, acl, author: LabelAuthor::Citius { is_narrowed: false }, link_target: None }
    }

    fn into_change(self) -> AttributeChange {
        AttributeChange { attributes: self.attributes, access_acl: self.acl, ..AttributeChange::default() }
    }

    fn text(&self) -> String {
        let Attributes { owner, group, mode, modified, .. } = &self.attributes;
        let fields = [
            ("mode", mode.map(|mode| format!("{mode:o}"))),
            ("owner", owner.clone()),
            ("group", group.clone()),
            ("mtime", modified.map(seconds)),
            ("acl", self.acl.as_ref().map(Acl::to_string)),
        ];
        let fields = fields.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", escape(&value?))));
        fields.collect::<Vec<_>>().join(";")
    }

    fn parse(text: &str) -> Option<Self> {
        let mut label = Self::own(Attributes::default(), None);
        for field in text.split(';') {
            let (name, value) = field.split_once('=')?;
            let value = unescape(value);
            match name {
                "mode" => label.attributes.mode = Some(u32::from_str_radix(&value?, 8).ok()?),
                "owner" => label.attributes.owner = Some(value?),
                "group" => label.attributes.group = Some(value?),
                "mtime" => label.attributes.modified = Some(parse_seconds(&value?)?),
                "acl" => label.acl = Some(value?.parse().ok()?),
                "format" if value.as_deref() != Some("1") => return None,
                _ if is_field_name(name) => {}
                _ => return None,
            }
        }
        let is_valid = label.attributes.check().is_ok() && (label.acl.is_none() || label.attributes.mode.is_some());
        is_valid.then_some(label)
    }
}

fn is_field_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

fn find<'a>(metadata: &'a [(String, String)], wanted: &str) -> Option<&'a str> {
    metadata.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
}

/// A file's `st_mode` has five digits in decimal and six in octal.
fn parse_foreign_mode(text: &str) -> Option<u32> {
    u32::from_str_radix(text, if text.len() == 5 && !text.starts_with('0') { 10 } else { 8 }).ok()
}

fn seconds(Time { ms, extra_ns, .. }: Time) -> String {
    let ns = ms % 1000 * 1_000_000 + u64::from(extra_ns);
    format!("{}.{ns:09}", ms / 1000).trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn parse_seconds(text: &str) -> Option<Time> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let fraction = Time::from_ns(format!("{fraction:0<9}").parse().ok().filter(|ns| *ns < NS_PER_SECOND)?);
    Some(Time { ms: whole.parse::<u64>().ok()?.checked_mul(1000)?.checked_add(fraction.ms)?, ..fraction })
}

fn escape(text: &str) -> String {
    text.bytes().fold(String::new(), |mut escaped, byte| {
        if byte.is_ascii_alphanumeric() || b":,._-@".contains(&byte) {
            escaped.push(byte.into());
        } else {
            write!(escaped, "%{byte:02X}").expect("a string takes all text");
        }
        escaped
    })
}

fn unescape(text: &str) -> Option<String> {
    let mut pieces = text.split('%');
    let mut bytes = Vec::from(pieces.next()?);
    for piece in pieces {
        let (code, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(code, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn metadata(pairs: &[(&str, &str)]) -> Properties {
        pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    fn mode_in(pairs: &[(&str, &str)]) -> Option<u32> {
        Label::read(&metadata(pairs)).unwrap().attributes.mode
    }

    fn shared_with(users: usize) -> AttributeChange {
        let named: String = (0..users).map(|number| format!("user:reader{number:02}:r--,")).collect();
        AttributeChange {
            attributes: Attributes {
                owner: Some("zoë; x".into()),
                modified: Some(Time::from_ms(1_798_761_600_500)),
                ..Attributes::of_mode(Some(0o640))
            },
            access_acl: Some(format!("user::rw-,{named}group::---,mask::r--,other::---").parse().unwrap()),
            ..AttributeChange::default()
        }
    }

    #[test]
    fn the_modes_of_markers_are_read_in_all_forms() {
        for mode in ["448", "16832", "40700", "040700"] {
            assert_eq!(Label::mode_of_marker(&metadata(&[(MODE, mode)])), Some(0o700), "{mode}");
        }
    }

    #[test]
    fn writes_and_reads_the_documented_form() {
        let mut written = metadata(&[("content-type", "text/plain")]);
        Label::write(&Label::held_of(&shared_with(1)), &mut written);
        let own = "mode=640;owner=zo%C3%AB%3B%20x;mtime=1798761600.5;\
                   acl=user::rw-,user:reader00:r--,group::---,mask::r--,other::---";
        let all = [(LABEL_PROPERTY, own), ("content-type", "text/plain"), (MODE, "0100640"), (MTIME, "1798761600.5")];
        assert_eq!(written, metadata(&all));
        assert_eq!(Label::held_in(&written), shared_with(1));
        assert_eq!(Label::read(&written).unwrap().into_change(), shared_with(1));
    }

    #[test]
    fn an_acl_that_does_not_fit_leaves_only_the_owner_in() {
        let held = Label::held_of(&shared_with(20));
        assert_eq!((held.attributes.mode, held.access_acl), (Some(0o600), None));
        assert_eq!(held.attributes.owner, shared_with(20).attributes.owner);
    }

    #[test]
    fn the_keys_of_other_programs_only_narrow() {
        assert_eq!(["33152", "100600", "0100600", "600"].map(|mode| mode_in(&[(MODE, mode)])), [Some(0o600); 4]);
        assert_eq!(["41471", "120777"].map(|mode| mode_in(&[(MODE, mode)])), [Some(SYMLINK_MODE); 2]);
        assert_eq!(mode_in(&[(MODE, "106755"), ("x-amz-meta-uid", "0")]), Some(0o755));
        assert_eq!(mode_in(&[(MODE, "33188")]), None);
        assert_eq!(mode_in(&[(LABEL_PROPERTY, "mode=660"), (MODE, "100747")]), Some(0o640));
        assert_eq!(Label::read(&metadata(&[(LINK_TARGET, "a%20b")])).unwrap().link_target.unwrap(), "a b");
    }

    #[test]
    fn a_label_that_is_not_understood_closes_the_file() {
        for own in ["format=2;mode=644;lock=1", "mode=9", "acl=x", "owner=%", "mode", " mode=600"] {
            assert_eq!(mode_in(&[(LABEL_PROPERTY, own)]), Some(0), "{own}");
        }
    }

    #[test]
    fn the_fields_of_a_later_release_are_ignored() {
        let read = |own| Label::read(&metadata(&[(LABEL_PROPERTY, own)]));
        assert_eq!(read("tier=cold;mode=640;format=1;sha-256=%FF=;owner=ada"), read("mode=640;owner=ada"));
    }

    proptest! {
        #[test]
        fn any_text_gives_valid_attributes(own in "((mode|owner|mtime|acl)=[0-9a.%:,é]{0,22};?){0,3}", mode in ".{0,8}") {
            let label = Label::read(&metadata(&[(LABEL_PROPERTY, &own), (MODE, &mode), (LINK_TARGET, &own)])).unwrap();
            prop_assert!(label.attributes.check().is_ok());
        }

        #[test]
        fn times_keep_their_nanoseconds(ns: u64) {
            prop_assert_eq!(parse_seconds(&seconds(Time::from_ns(ns))), Some(Time::from_ns(ns)));
        }
    }
}
