//! `include/citius.h` is generated from the crate, and committed. To write it again after a change, run
//! `CITIUS_WRITE_HEADER=1 cargo test -p citius-c header`.

use cbindgen::{Builder, Config, DocumentationStyle, Language, Layout, SortKey, Style};
use std::path::Path;

/// The files with public items, in the order of the header.
const SOURCES: [&str; 6] = ["error", "client", "file", "writer", "namespace", "queue"];

/// Types by their names in Rust and in C.
const TYPES: [(&str, &str); 14] = [
    ("CitiusClient", "citius_client"),
    ("CitiusCompletion", "citius_completion"),
    ("CitiusConnectOptions", "citius_connect_options"),
    ("CitiusCreateOptions", "citius_create_options"),
    ("CitiusFile", "citius_file"),
    ("CitiusInfo", "citius_info"),
    ("CitiusListing", "citius_listing"),
    ("CitiusMapping", "citius_mapping"),
    ("CitiusMountOption", "citius_mount_option"),
    ("CitiusMountOptions", "citius_mount_options"),
    ("CitiusQueue", "citius_queue"),
    ("CitiusRange", "citius_range"),
    ("CitiusRead", "citius_read"),
    ("CitiusWriter", "citius_writer"),
];

const INTRODUCTION: &str = "\
// The C library of Citius. Guide: docs/libraries.md. Generated from ffi/c; do not edit.
//
// - Functions return 0 or more if they succeed, and a negative errno number if they fail. citius_last_error() then has
//   the message. Arguments that are NULL, and others that cannot be right, are refused with -EINVAL.
// - Strings are UTF-8 and end with a NUL. Paths are absolute, as the citius command shows them.
// - Every handle can be used by any number of threads at the same time, until one of them frees it. Objects live on as
//   long as others need them, so handles can be freed in any order.
// - Structs that begin with struct_size must have it set to their sizeof, and all other fields to 0 or a value.
// - A child of fork() must connect anew, and must not use handles of its parent.";

/// Returns the header that belongs to the sources.
fn generate() -> String {
    let mut config = Config {
        language: Language::C,
        cpp_compat: true,
        style: Style::Type,
        header: Some(INTRODUCTION.to_owned()),
        include_guard: Some("CITIUS_H".to_owned()),
        no_includes: true,
        sys_includes: vec!["stddef.h".to_owned(), "stdint.h".to_owned()],
        usize_is_size_t: true,
        documentation_style: DocumentationStyle::C99,
        line_length: 120,
        tab_width: 4,
        sort_by: SortKey::None,
        ..Config::default()
    };
    config.function.args = Layout::Horizontal;
    config.function.sort_by = Some(SortKey::None);
    config.constant.sort_by = Some(SortKey::None);
    config.export.rename = TYPES.iter().map(|(rust, c)| ((*rust).to_owned(), (*c).to_owned())).collect();
    let mut builder = Builder::new().with_config(config);
    for source in SOURCES {
        builder = builder.with_src(Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("src/{source}.rs")));
    }
    let mut text = Vec::new();
    builder.generate().expect("the sources can be parsed").write(&mut text);
    without_safety(&String::from_utf8(text).expect("the header is UTF-8"))
}

/// Removes the sections on safety, which tell Rust programs what C programs take for granted.
fn without_safety(header: &str) -> String {
    let mut lines: Vec<&str> = Vec::new();
    let mut is_safety = false;
    for line in header.lines() {
        if line.trim() == "// # Safety" {
            is_safety = true;
            while lines.last().is_some_and(|line| line.trim() == "//") {
                lines.pop();
            }
        }
        is_safety &= line.starts_with("//");
        if !is_safety {
            lines.push(line.trim_end());
        }
    }
    lines.join("\n") + "\n"
}

#[test]
fn header_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../include/citius.h");
    let generated = generate();
    if std::env::var_os("CITIUS_WRITE_HEADER").is_some() {
        std::fs::write(&path, &generated).expect("the header can be written");
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    let differs = generated.lines().zip(committed.lines()).find(|(new, old)| new != old);
    assert!(
        committed == generated,
        "include/citius.h does not belong to these sources: run `CITIUS_WRITE_HEADER=1 cargo test -p citius-c \
         header`. The first line that differs: {differs:?}"
    );
}
