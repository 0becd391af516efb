//! Checks that the tables in docs/under-stores.md list exactly the options that the code accepts.

const DOCUMENT: &str = include_str!("../../../../docs/under-stores.md");

/// Asserts that the tables of a section list exactly these option and alias names in their first column. `heading` is
/// the beginning of the section's heading.
pub(crate) fn lists(heading: &str, names: impl IntoIterator<Item = impl AsRef<str>>) {
    lists_in_columns(1, heading, names);
}

/// Like [`lists`], for tables with names in the first `columns` columns.
pub(crate) fn lists_in_columns(columns: usize, heading: &str, names: impl IntoIterator<Item = impl AsRef<str>>) {
    let start = DOCUMENT
        .find(&format!("\n## {heading}"))
        .unwrap_or_else(|| panic!("docs/under-stores.md has no section {heading}"));
    let section = &DOCUMENT[start + 1..];
    let section = &section[..section.find("\n## ").unwrap_or(section.len())];
    let rows = section.lines().filter(|line| line.starts_with('|'));
    let listed: Vec<&str> = rows.flat_map(|row| row.split('|').skip(1).take(columns)).flat_map(quoted).collect();
    let names: Vec<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    for name in &names {
        assert!(listed.contains(&name.as_str()), "docs/under-stores.md does not list {name} in \"{heading}\"");
    }
    for name in listed {
        assert!(
            names.iter().any(|known| known == name),
            "docs/under-stores.md lists {name} in \"{heading}\", which is not an option"
        );
    }
}

/// The texts between backquotes.
fn quoted(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}
