//! Output formats: tables, sizes and times for people, JSON for programs.

use crate::args::GlobalArgs;
use crate::error::CliError;
use chrono::{DateTime, Datelike as _};
pub(crate) use citius_api::text::{counted, human_bytes};
use citius_client::raw::wire::is_unprintable;
use comfy_table::{Cell, CellAlignment, ContentArrangement, Table, presets};
use serde::Serialize;
use std::io::{self, Write};

/// Prints a line to standard error and ignores write errors: a closed standard error must not end the command, as a
/// panic of `eprintln!` would.
macro_rules! eprint_line {
    ($($message:tt)*) => {
        $crate::output::write_error_line(format_args!($($message)*))
    };
}
pub(crate) use eprint_line;

/// Implements [`eprint_line!`].
pub(crate) fn write_error_line(message: std::fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "{message}");
}

/// Formats milliseconds since 1970 as 2026-11-22 07:40:01, in UTC. 0 means that the time is unknown, as for directories
/// of an object store and mount points, and becomes a dash.
pub(crate) fn format_time(ms: u64) -> String {
    match DateTime::from_timestamp((ms / 1000).cast_signed(), 0) {
        Some(time) if ms > 0 => format!("{:04}-{}", time.year(), time.format("%m-%d %H:%M:%S")),
        _ => format!("{:<19}", "-"),
    }
}

/// Formats a duration in nanoseconds as 1.2 us, 34.0 ms or 5.6 s.
pub(crate) fn human_nanos(nanos: f64) -> String {
    match nanos {
        n if n < 1e3 => format!("{n:.0} ns"),
        n if n < 1e6 => format!("{:.1} us", n / 1e3),
        n if n < 1e9 => format!("{:.1} ms", n / 1e6),
        n => format!("{:.1} s", n / 1e9),
    }
}

/// Formats a table without borders. Columns whose heading starts with `>` are aligned to the right.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().map(|name| Cell::new(name.trim_start_matches('>'))));
    table.add_rows(rows);
    for (column, name) in table.column_iter_mut().zip(header) {
        column.set_padding((0, 2));
        if name.starts_with('>') {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt() + "\n"
}

/// Writes a JSON value on a line of its own.
pub(crate) fn json_line(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    writeln!(out, "{}", serde_json::to_string(value)?)
}

/// Prints a result with `as_text`, or with --json as one line.
pub(crate) fn print_value(
    global: &GlobalArgs,
    value: &impl Serialize,
    as_text: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    Ok(if global.json { json_line(&mut out, value) } else { as_text(&mut out) }?)
}

/// Prints the summary of a change to standard error, or with --json its result to standard output.
pub(crate) fn print_summary(global: &GlobalArgs, result: &impl Serialize, summary: &str) -> Result<(), CliError> {
    print_hint(global, summary);
    print_value(global, result, |_| Ok(()))
}

/// Prints a list as a table, or with --json one item per line.
pub(crate) fn print_list<T: Serialize>(
    global: &GlobalArgs,
    items: &[T],
    as_table: impl FnOnce(&[T]) -> String,
) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if global.json {
        items.iter().try_for_each(|item| json_line(&mut out, item))
    } else {
        write!(out, "{}", as_table(items))
    }
}

/// As [`print_list`], for a table with one row for each item.
pub(crate) fn print_table<T: Serialize>(
    global: &GlobalArgs,
    items: &[T],
    header: &[&str],
    row: impl Fn(&T) -> Vec<String>,
) -> Result<(), CliError> {
    Ok(print_list(global, items, |items| table(header, items.iter().map(row)))?)
}

/// Prints a line to standard error, except with --json and --quiet.
pub(crate) fn print_hint(global: &GlobalArgs, hint: &str) {
    if !global.json && !global.quiet {
        eprint_line!("{hint}");
    }
}

/// Prints warnings to standard error, except with --json and --quiet.
pub(crate) fn print_warnings(global: &GlobalArgs, warnings: &[String]) {
    warnings.iter().for_each(|warning| print_hint(global, &format!("warning: {}", escape_unprintable(warning))));
}

/// Escapes control and invisible characters of untrusted text, such as file names. Such text can then neither move the
/// cursor of a terminal, nor reverse the text after it, nor look like another name.
pub(crate) fn escape_unprintable(text: &str) -> String {
    text.chars().fold(String::with_capacity(text.len()), |mut escaped, c| {
        if is_unprintable(c) {
            escaped.extend(c.escape_default())
        } else {
            escaped.push(c)
        }
        escaped
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes_times_and_durations() {
        assert_eq!(
            [0, 1023, 1024, 1536, 10 << 20, 5 << 40].map(human_bytes),
            ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "10 MiB", "5.0 TiB"]
        );
        assert_eq!(format_time(1), "1970-01-01 00:00:00");
        assert_eq!((format_time(0).trim_end(), format_time(0).len()), ("-", format_time(1).len()));
        assert_eq!(format_time(951_782_400_000), "2000-02-29 00:00:00");
        assert_eq!(format_time(1_795_333_201_999), "2026-11-22 07:40:01");
        assert_eq!(human_nanos(1234.0), "1.2 us");
        assert_eq!([0, 1, 2].map(|count| counted(count, "file")), ["0 files", "1 file", "2 files"]);
    }

    #[test]
    fn escapes_control_characters() {
        assert_eq!(escape_unprintable("a\u{1b}[2Jb\nü"), "a\\u{1b}[2Jb\\nü");
    }

    #[test]
    fn escapes_invisible_characters_and_keeps_scripts() {
        // `ls` once displayed photo<U+202E>gpj.exe as photoexe.jpg.
        assert_eq!(escape_unprintable("photo\u{202e}gpj.exe"), "photo\\u{202e}gpj.exe");
        for invisible in ['\u{200b}', '\u{2066}', '\u{2069}', '\u{feff}', '\u{2028}', '\u{ad}', '\u{e0041}'] {
            assert_eq!(escape_unprintable(&format!("a{invisible}b")), format!("a{}b", invisible.escape_unicode()));
        }
        for visible in ["ü", "日本", "👩\u{200d}🚀", "\u{2764}\u{fe0f}", "می\u{200c}خواهم", "שלום"] {
            assert_eq!(escape_unprintable(visible), visible);
        }
    }

    #[test]
    fn aligns_table_columns() {
        let text = table(&["name", ">bytes"], [vec!["a".into(), "1".into()], vec!["bcd".into(), "100".into()]]);
        assert_eq!(text, "name  bytes\na         1\nbcd     100\n");
    }
}
