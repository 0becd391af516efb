//! Checks manifests: some dependencies must be pinned to exact versions, every crate must use the lints of the
//! workspace, what is shipped must be optimised throughout, and optimised crates must not reuse unoptimised code.

use std::collections::BTreeSet;

use crate::finding::Finding;
use crate::metadata::Metadata;
use crate::tree::Tree;

const CHECK: &str = "manifests";

/// Crates whose next release could change the format of durable data or the code that runs on shards. They are updated
/// on purpose and with tests, never as a side effect of `cargo update`.
const PINS: &[(&str, &str)] = &[("glommio", "=0.9.0"), ("openraft", "=0.10.2")];

/// The optimised levels at which rustc reuses the instances of generic code that a crate's dependencies have compiled.
const SHARING_LEVELS: &[&str] = &["1", "\"s\"", "\"z\""];

/// Checks the manifests of all workspace members.
pub(crate) fn check(tree: &Tree, metadata: &Metadata) -> Vec<Finding> {
    let root_manifest = tree.text("Cargo.toml").unwrap_or_default();
    let mut findings = check_profiles(root_manifest);
    findings.extend(check_shared_generics(root_manifest, metadata));
    for package in metadata.members() {
        let manifest = metadata.manifest_of(package);
        for dependency in &package.dependencies {
            let pin = PINS.iter().find(|(name, _)| *name == dependency.name);
            if let Some((name, pin)) = pin
                && dependency.req != *pin
            {
                findings.push(Finding::in_file(
                    CHECK,
                    manifest,
                    format!("the version of `{name}` must be pinned: write `{pin}` instead of `{}`", dependency.req),
                ));
            }
        }
        if let Some(text) = tree.text(manifest)
            && !uses_workspace_lints(text)
        {
            findings.push(Finding::in_file(
                CHECK,
                manifest,
                "does not use the lints of the workspace: add `[lints]` with `workspace = true`".to_owned(),
            ));
        }
    }
    findings
}

/// `dist` inherits the packages that `release` leaves unoptimised, so it must name each of them again.
fn check_profiles(manifest: &str) -> Vec<Finding> {
    let is_optimised =
        |name| packages_of(manifest, "dist").any(|(other, how)| other == name && how.contains("opt-level = 3"));
    let unoptimised =
        packages_of(manifest, "release").filter(|(name, how)| !how.contains("opt-level = 3") && !is_optimised(*name));
    let advice = |(name, _)| {
        format!("`{name}` would be shipped unoptimised: give it `opt-level = 3` in `[profile.dist.package]`")
    };
    unoptimised.map(|package| Finding::in_file(CHECK, "Cargo.toml", advice(package))).collect()
}

/// In a release build of the binary, no crate at one of the `SHARING_LEVELS` may depend on a crate at level 0. Indirect
/// dependencies count too, because rustc reuses the instances of all of them.
fn check_shared_generics(manifest: &str, metadata: &Metadata) -> Vec<Finding> {
    let Some(binary) = metadata.members().find(|package| package.name == "citius") else { return Vec::new() };
    let edges = metadata.linked_edges(binary);
    let mut findings = Vec::new();
    for (name, _) in packages_of(manifest, "release").filter(|(name, _)| release_level(manifest, name) == "0") {
        let mut pending: Vec<_> = edges.iter().filter(|(_, dependency)| dependency.name == name).collect();
        let mut seen = BTreeSet::new();
        while let Some(&(user, _)) = pending.pop() {
            if !seen.insert(user.id.as_str()) {
                continue;
            }
            pending.extend(edges.iter().filter(|(_, dependency)| dependency.id == user.id));
            if SHARING_LEVELS.contains(&release_level(manifest, &user.name)) {
                let message = format!(
                    "`{}` would reuse unoptimised generic code of `{name}`: in `[profile.release.package]`, give it \
                     level 0 too if its speed does not matter, or else optimise `{name}`",
                    user.name
                );
                findings.push(Finding::in_file(CHECK, "Cargo.toml", message));
            }
        }
    }
    findings
}

/// The `opt-level` of a package in a release build, as the manifest spells it.
fn release_level<'a>(manifest: &'a str, package: &str) -> &'a str {
    let settings = packages_of(manifest, "release").find(|(name, _)| *name == package);
    let own = settings.and_then(|(_, how)| how.split_once("opt-level = ")?.1.split([',', ' ']).next());
    let common = entries_of(manifest, "[profile.release]".to_owned()).find(|(key, _)| *key == "opt-level");
    own.or(common.map(|(_, level)| level)).unwrap_or("3")
}

/// The packages that have settings of their own in a profile, with these settings.
fn packages_of<'a>(manifest: &'a str, profile: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    entries_of(manifest, format!("[profile.{profile}.package]"))
}

/// The keys and values of the table with this heading.
fn entries_of(manifest: &str, heading: String) -> impl Iterator<Item = (&str, &str)> {
    let table = manifest.lines().skip_while(move |line| *line != heading).skip(1);
    table
        .take_while(|line| !line.starts_with('['))
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(" = "))
}

fn uses_workspace_lints(manifest: &str) -> bool {
    let mut in_lints = false;
    for line in manifest.lines().map(str::trim) {
        if line.starts_with('[') {
            in_lints = line == "[lints]";
        } else if in_lints && line.replace(' ', "") == "workspace=true" {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::fixture::{Line, workspace};

    const LINTS: &str = "[package]\n\n[lints]\nworkspace = true\n";

    fn findings_for(line: Line, manifest: &str) -> Vec<Finding> {
        let metadata = workspace(&[("citius-engine", "engine", &[line])], &[]);
        check(&Tree::of(&[("engine/Cargo.toml", manifest)]), &metadata)
    }

    #[test]
    fn finds_unpinned_version() {
        assert_eq!(findings_for(("openraft", "=0.10.2", ""), LINTS), []);
        for loose in ["^0.10.2", "=0.9.1", "*"] {
            let found = findings_for(("openraft", loose, ""), LINTS);
            assert!(found[0].message.contains("write `=0.10.2`"), "{found:?}");
        }
    }

    #[test]
    fn finds_package_that_would_be_shipped_unoptimised() {
        let release = "[profile.release.package]\na = { opt-level = 0 }\nb = { opt-level = 0 }\n";
        let found = check_profiles(&format!("{release}\n[profile.dist.package]\na = {{ opt-level = 3 }}\n"));
        assert!(matches!(&found[..], [only] if only.message.starts_with("`b` would")), "{found:?}");
    }

    #[test]
    fn finds_crate_that_would_reuse_unoptimised_generic_code() {
        const SLOW: Line = ("slow", "*", "");
        let of_binary: &[Line] = &[SLOW, ("indirect", "*", ""), ("some-macros", "*", ""), ("tester", "*", "dev")];
        let metadata = workspace(
            &[("citius", "cli", of_binary)],
            &[
                ("slow", &[]),
                ("fast", &[SLOW]),
                ("indirect", &[("fast", "*", "")]),
                ("some-macros", &[SLOW]),
                ("tester", &[SLOW]),
            ],
        );
        let release = "[profile.release]\nopt-level = \"s\"\n\n[profile.release.package]\n\
                       citius = { opt-level = 0, codegen-units = 16 }\n\
                       slow = { opt-level = 0 }\nfast = { opt-level = 3 }\n";
        let found = check_shared_generics(release, &metadata);
        assert!(matches!(&found[..], [only] if only.message.starts_with("`indirect` would")), "{found:?}");
        for (level, count) in [("0", 0), ("1", 1), ("2", 0), ("\"z\"", 1)] {
            let manifest = format!("{release}indirect = {{ opt-level = {level} }}\n");
            assert_eq!(check_shared_generics(&manifest, &metadata).len(), count, "{level}");
        }
    }

    #[test]
    fn finds_crate_without_workspace_lints() {
        for manifest in ["[package]\n", "[lints]\n[features]\nworkspace = true\n"] {
            assert_eq!(findings_for(("bytes", "^1", ""), manifest).len(), 1, "{manifest}");
        }
    }
}
