//! Checks that the files of some folders do not import each other in a circle, so that each can be read after the ones
//! that it uses.

use std::collections::BTreeMap;

use crate::finding::Finding;
use crate::rust_source::RustSource;

const CHECK: &str = "circles";

/// The folders to check. Their files must import each other by paths that begin with `crate`.
const FOLDERS: &[&str] = &["ffi/mount/src/tree"];

/// Finds the files that are part of a circle, or lead from one circle to another.
pub(crate) fn check(sources: &[RustSource]) -> Vec<Finding> {
    let checked = || sources.iter().filter(|source| FOLDERS.iter().any(|folder| source.is_in(folder)));
    let mut findings = Vec::new();
    let mut imports: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for source in checked() {
        for mention in source.mentions.iter().filter(|mention| !mention.in_test) {
            if mention.name.starts_with("super::") {
                findings.push(Finding::at_line(
                    CHECK,
                    &source.path,
                    mention.line,
                    "import by a path from `crate`".into(),
                ));
            }
            let owners = checked().filter(|other| mention.name.starts_with(&prefix_of(other)));
            let owner = owners.max_by_key(|owner| prefix_of(owner).len()).map(|owner| owner.path.as_str());
            imports.entry(&source.path).or_default().extend(owner);
        }
    }
    // A `mod.rs` passes on the names of all files below it.
    for parent in checked().filter(|source| source.path.ends_with("/mod.rs")) {
        let below =
            checked().filter(|other| other.path != parent.path && prefix_of(other).starts_with(&prefix_of(parent)));
        imports.entry(&parent.path).or_default().extend(below.map(|other| other.path.as_str()));
    }
    let is_inner = |imports: &BTreeMap<&str, Vec<&str>>, path: &str| {
        imports[path].iter().any(|used| imports.contains_key(used))
            && imports.values().flatten().any(|used| *used == path)
    };
    while let Some(outer) = imports.keys().copied().find(|path| !is_inner(&imports, path)) {
        imports.remove(outer);
    }
    let message = "is in a circle of imports: move what the files share into one that imports none of them";
    findings.extend(imports.keys().map(|path| Finding::in_file(CHECK, path, message.into())));
    findings
}

/// The beginning of the paths of a file's items.
fn prefix_of(source: &RustSource) -> String {
    let module =
        source.path.rsplit("/src/").next().unwrap_or_default().trim_end_matches(".rs").trim_end_matches("/mod");
    format!("crate::{}::", module.replace('/', "::"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files_in_circles(files: &[(&str, &str)]) -> Vec<String> {
        let lex =
            |(name, text): &(&str, &str)| RustSource::lex(&format!("{}/{name}.rs", FOLDERS[0]), text).expect("lexes");
        let findings = check(&files.iter().map(lex).collect::<Vec<_>>());
        findings.iter().map(|finding| finding.path[FOLDERS[0].len() + 1..].to_owned()).collect()
    }

    #[test]
    fn finds_only_the_files_of_a_circle() {
        let [a, b] = [("a", "use crate::tree::room::b::B;"), ("room/b", "use crate::tree::c::{C, D};")];
        let top = ("mod", "pub use a::A;");
        assert_eq!(files_in_circles(&[top, a, b, ("c", "")]), [""; 0]);
        assert_eq!(files_in_circles(&[top, a, b, ("c", "use crate::tree::room::b::B;")]), ["c.rs", "room/b.rs"]);
        assert_eq!(files_in_circles(&[top, ("c", "use crate::tree::A;")]), ["c.rs", "mod.rs"]);
        assert_eq!(files_in_circles(&[("c", "use super::a::A;")]), ["c.rs"]);
    }
}
