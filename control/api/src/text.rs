//! Sizes and counts for people.

pub use citius_wire::units::human_bytes;

/// Formats a count with its noun: 1 file, 2 files.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
