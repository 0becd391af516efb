//! Fields that are added to a message without a new protocol version.
//!
//! An rkyv archive has a fixed layout, so an added field takes no room in it. Its value travels in a table in front of
//! the archive, where a reader that does not know it never looks:
//!
//! ```text
//!  header with Flags::ADDED: | length u32 | table: rkyv archive of a vector of entries | zeros | archive of the message |
//! ```
//!
//! Each table entry names its field by a number that is unique in the protocol. A field can occur many times in a
//! message: a listing has one `FileInfo` per file. So the entry also says which occurrence it belongs to. Writer and
//! reader count occurrences alike, because rkyv serializes and deserializes in the same order. A default value gets no
//! entry, and a message without entries gets no table. Such a message is encoded exactly as before the field was added.
//!
//! A new protocol version makes added fields ordinary. Those that remain are in types that backups of 0.1.0 contain.

use rkyv::api::high::{HighSerializer, HighValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::{self, Strategy};
use rkyv::ser::allocator::ArenaHandle;
use rkyv::ser::{Positional, Writer};
use rkyv::with::{ArchiveWith, DeserializeWith, SerializeWith};
use rkyv::{Archive, Archived, Deserialize, Place, Serialize};

/// The rkyv error type that carries no details, so that rejecting malicious input allocates no memory.
pub(crate) type ArchiveError = rancor::Failure;
pub(crate) type Serializer<'a> = HighSerializer<Serialized, ArenaHandle<'a>, ArchiveError>;
pub(crate) type Deserializer<'a> = Strategy<TableReader<'a>, ArchiveError>;

/// A type that can be archived together with its [`Added`] fields. rkyv's derive macros provide this.
pub trait ToArchive: for<'a> Serialize<Serializer<'a>> {}

impl<T> ToArchive for T where T: for<'a> Serialize<Serializer<'a>> {}

/// A type that can be validated and read from an rkyv archive, together with its `Added` fields. rkyv's derive macros
/// provide this.
pub trait FromArchive:
    Archive<Archived: for<'a> CheckBytes<HighValidator<'a, ArchiveError>> + for<'a> Deserialize<Self, Deserializer<'a>>>
    + Sized
{
}

impl<T> FromArchive for T where
    T: Archive<
        Archived: for<'a> CheckBytes<HighValidator<'a, ArchiveError>> + for<'a> Deserialize<T, Deserializer<'a>>,
    >
{
}

/// Marks a field that was added to a struct or a variant: `#[rkyv(with = Added<1>)] pub user: String`.
///
/// A reader that does not know the field ignores it. If the writer does not know it, the reader gets its default value.
/// `NUMBER` identifies the field in the whole protocol, and is never reused. In the archive itself the field is `()`.
///
/// To serialize a type with such a field anywhere but in a protocol frame, use [`append_archive`]. Calls of rkyv's own
/// serialization functions do not compile for such a type.
#[derive(Debug)]
pub struct Added<const NUMBER: u16>;

/// Whether a serialized value (an rkyv archive) is preceded by a table with the values of its `Added` fields. The
/// reader needs to know this, so store it together with the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// There is no table, because all added fields have their default values.
    Plain,
    /// A table precedes the archive.
    WithTable,
}

/// Appends the archive of a value with its [`Added`] fields.
pub fn append_archive<T: ToArchive>(value: &T, out: &mut Vec<u8>) -> Layout {
    let start = out.len();
    let serialized = Serialized { archive: core::mem::take(out), ..Serialized::default() };
    let mut serialized = rkyv::api::high::to_bytes_in::<_, ArchiveError>(value, serialized).expect(INFALLIBLE);
    *out = core::mem::take(&mut serialized.archive);
    if !serialized.needs_table() {
        return Layout::Plain;
    }
    out.splice(start..start, serialized.take_table());
    Layout::WithTable
}

/// Reads what [`append_archive`] has written; `None` if the bytes are no valid `T`.
pub fn read_archive<T: FromArchive>(bytes: &[u8], layout: Layout) -> Option<T> {
    let table = match layout {
        Layout::Plain => TableReader::default(),
        Layout::WithTable => TableReader::at_start_of(bytes).ok()?,
    };
    table.read(bytes).ok()
}

#[derive(Archive, Serialize)]
struct Entry {
    number: u16,
    occurrence: u32,
    /// The serialized value of the field. It always begins with its own table of `Added` fields, because the value's
    /// type can have such fields too.
    value: Vec<u8>,
}

/// For each `Added` field, counts how many times it has occurred in the message so far. A field of a list's element
/// type occurs once per element.
#[derive(Default)]
struct Occurrences(Vec<(u16, u32)>);

impl Occurrences {
    fn next(&mut self, number: u16) -> u32 {
        let Some((_, last)) = self.0.iter_mut().find(|(known, _)| *known == number) else {
            self.0.push((number, 0));
            return 0;
        };
        *last += 1;
        *last
    }
}

/// A serialized message. Its memory is reused for the next one.
#[derive(Default)]
pub struct Serialized {
    pub(crate) archive: Vec<u8>,
    entries: Vec<Entry>,
    occurrences: Occurrences,
}

impl Serialized {
    /// Serializes `message` into this buffer, replacing the previous message.
    #[inline]
    pub fn set<T: ToArchive>(&mut self, message: &T) {
        self.archive.clear();
        self.entries.clear();
        self.occurrences.0.clear();
        *self = rkyv::api::high::to_bytes_in::<_, ArchiveError>(message, core::mem::take(self)).expect(INFALLIBLE);
    }

    /// Adds an entry to the table.
    pub(crate) fn add_field<T: ToArchive>(&mut self, number: u16, occurrence: u32, field: &T) {
        let mut serialized = Self::default();
        serialized.set(field);
        let value = [serialized.take_table(), serialized.archive].concat();
        self.entries.push(Entry { number, occurrence, value });
    }

    #[inline]
    pub(crate) fn needs_table(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Removes the collected `Added` fields, and returns them as a serialized table with a length prefix.
    pub(crate) fn take_table(&mut self) -> Vec<u8> {
        let mut entries = std::mem::take(&mut self.entries);
        entries.sort_unstable_by_key(|entry| (entry.number, entry.occurrence));
        let table = rkyv::to_bytes::<ArchiveError>(&entries).expect(INFALLIBLE);
        [&(table.len() as u32).to_le_bytes()[..], &table].concat()
    }
}

const INFALLIBLE: &str = "serializing into memory fails only when memory runs out";

impl Positional for Serialized {
    #[inline]
    fn pos(&self) -> usize {
        self.archive.len()
    }
}

impl<E> Writer<E> for Serialized {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), E> {
        self.archive.extend_from_slice(bytes);
        Ok(())
    }
}

/// Reads the values of `Added` fields from the table that precedes a message, while the message is deserialized.
#[derive(Default)]
pub struct TableReader<'a> {
    /// The table's entries, sorted by field number, and then by the order in which they occur in the message.
    entries: &'a [ArchivedEntry],
    occurrences: Occurrences,
}

impl<'a> TableReader<'a> {
    /// Validates the table at the start of `bytes`.
    pub(crate) fn at_start_of(bytes: &'a [u8]) -> Result<Self, ArchiveError> {
        let (length, rest) = bytes.split_first_chunk().ok_or(rancor::Failure)?;
        let table = rest.get(..u32::from_le_bytes(*length) as usize).ok_or(rancor::Failure)?;
        let entries = rkyv::access::<Archived<Vec<Entry>>, ArchiveError>(table)?;
        Ok(Self { entries, occurrences: Occurrences::default() })
    }

    /// Deserializes the archive at the end of `bytes`.
    #[inline]
    pub(crate) fn read<T: FromArchive>(mut self, bytes: &[u8]) -> Result<T, ArchiveError> {
        rkyv::api::deserialize_using(rkyv::access::<T::Archived, ArchiveError>(bytes)?, &mut self)
    }

    /// Deserializes the next occurrence of a field.
    pub(crate) fn read_field<T: FromArchive + Default>(&mut self, number: u16) -> Result<T, ArchiveError> {
        self.next(number).map_or_else(|| Ok(T::default()), |value| TableReader::at_start_of(value)?.read(value))
    }

    fn next(&mut self, number: u16) -> Option<&'a [u8]> {
        if self.entries.is_empty() {
            return None;
        }
        let wanted = (number, self.occurrences.next(number));
        let found = self
            .entries
            .binary_search_by_key(&wanted, |entry| (entry.number.to_native(), entry.occurrence.to_native()));
        Some(self.entries[found.ok()?].value.as_slice())
    }
}

impl<T, const NUMBER: u16> ArchiveWith<T> for Added<NUMBER> {
    type Archived = ();
    type Resolver = ();

    fn resolve_with(_: &T, (): (), _: Place<()>) {}
}

impl<T: ToArchive + Default + PartialEq, const NUMBER: u16> SerializeWith<T, Serializer<'_>> for Added<NUMBER> {
    fn serialize_with(field: &T, serializer: &mut Serializer<'_>) -> Result<(), ArchiveError> {
        let message = &mut serializer.writer;
        let occurrence = message.occurrences.next(NUMBER);
        if *field != T::default() {
            message.add_field(NUMBER, occurrence, field);
        }
        Ok(())
    }
}

impl<T: FromArchive + Default, const NUMBER: u16> DeserializeWith<(), T, Deserializer<'_>> for Added<NUMBER> {
    fn deserialize_with((): &(), table: &mut Deserializer<'_>) -> Result<T, ArchiveError> {
        table.read_field(NUMBER)
    }
}
