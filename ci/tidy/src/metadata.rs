//! The part of the output of `cargo metadata` that the checks use.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde::Deserialize;

/// All packages of the workspace and their dependencies, and the dependency graph.
#[derive(Deserialize)]
pub(crate) struct Metadata {
    pub(crate) packages: Vec<Package>,
    pub(crate) workspace_members: Vec<String>,
    pub(crate) workspace_root: String,
    pub(crate) resolve: Resolve,
}

/// One package, with the dependencies in its manifest.
#[derive(Deserialize)]
pub(crate) struct Package {
    pub(crate) id: String,
    pub(crate) name: String,
    manifest_path: String,
    pub(crate) dependencies: Vec<Dependency>,
    targets: Vec<Target>,
}

impl Package {
    fn is_proc_macro(&self) -> bool {
        self.targets.iter().flat_map(|target| &target.kind).any(|kind| kind == "proc-macro")
    }
}

#[derive(Deserialize)]
struct Target {
    kind: Vec<String>,
}

/// A dependency in a manifest.
#[derive(Deserialize)]
pub(crate) struct Dependency {
    pub(crate) name: String,
    pub(crate) req: String,
    kind: Option<String>,
}

impl Dependency {
    pub(crate) fn is_dev(&self) -> bool {
        self.kind.as_deref() == Some("dev")
    }
}

/// The resolved dependency graph, for all platforms and features.
#[derive(Deserialize)]
pub(crate) struct Resolve {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    id: String,
    deps: Vec<Edge>,
}

#[derive(Deserialize)]
struct Edge {
    pkg: String,
    dep_kinds: Vec<EdgeKind>,
}

#[derive(Deserialize)]
struct EdgeKind {
    kind: Option<String>,
}

impl Metadata {
    pub(crate) fn load(root: &Path) -> Result<Self> {
        let output = Command::new("cargo")
            .args(["metadata", "--format-version", "1", "--filter-platform", "host-tuple"])
            .current_dir(root)
            .output()
            .context("cannot run cargo metadata: install cargo")?;
        if !output.status.success() {
            bail!("cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr).trim_end());
        }
        Self::parse(&output.stdout)
    }

    pub(crate) fn parse(json: &[u8]) -> Result<Self> {
        serde_json::from_slice(json).context("cannot parse the output of cargo metadata")
    }

    /// The packages that are members of the workspace.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Package> {
        self.packages.iter().filter(|package| self.workspace_members.contains(&package.id))
    }

    /// Path of a member's manifest, relative to the top of the checkout.
    pub(crate) fn manifest_of<'a>(&self, package: &'a Package) -> &'a str {
        package
            .manifest_path
            .strip_prefix(&self.workspace_root)
            .map_or(package.manifest_path.as_str(), |rest| rest.trim_start_matches('/'))
    }

    /// The names on a shortest path in the dependency graph from `from` to the package named `to`. Dependencies of
    /// build scripts and tests do not count, because they are not linked into the product.
    pub(crate) fn chain_to<'a>(&'a self, from: &'a Package, to: &str) -> Option<Vec<&'a str>> {
        let mut chains: Vec<Vec<&str>> = vec![vec![from.id.as_str()]];
        let mut seen: Vec<&str> = vec![from.id.as_str()];
        let mut at = 0;
        // The loop ends, because every package is added to `seen`, and so to `chains`, only once.
        while at < chains.len() {
            let here = chains[at].last().copied().unwrap_or_default();
            if at > 0 && self.name_of(here) == to {
                return Some(chains[at].iter().map(|id| self.name_of(id)).collect());
            }
            for id in self.normal_dependencies(here) {
                if !seen.contains(&id) {
                    seen.push(id);
                    let mut longer = chains[at].clone();
                    longer.push(id);
                    chains.push(longer);
                }
            }
            at += 1;
        }
        None
    }

    /// All pairs of a package and its dependency among the packages that are linked into `root`. Procedural macros run
    /// in the compiler, so they and their dependencies do not count.
    pub(crate) fn linked_edges<'a>(&'a self, root: &'a Package) -> Vec<(&'a Package, &'a Package)> {
        let mut edges = Vec::new();
        let mut seen = BTreeSet::new();
        let mut pending = vec![root];
        while let Some(package) = pending.pop() {
            for id in self.normal_dependencies(&package.id) {
                let found = self.packages.iter().find(|other| other.id == id && !other.is_proc_macro());
                let Some(dependency) = found else { continue };
                edges.push((package, dependency));
                if seen.insert(id) {
                    pending.push(dependency);
                }
            }
        }
        edges
    }

    /// The ids of a package's direct dependencies, without those of its build script and tests.
    fn normal_dependencies(&self, id: &str) -> Vec<&str> {
        let node = self.resolve.nodes.iter().find(|node| node.id == id);
        let edges = node.into_iter().flat_map(|node| &node.deps);
        let normal = edges.filter(|edge| edge.dep_kinds.iter().any(|kind| kind.kind.is_none()));
        normal.map(|edge| edge.pkg.as_str()).collect()
    }

    fn name_of<'a>(&'a self, id: &'a str) -> &'a str {
        self.packages.iter().find(|package| package.id == id).map_or(id, |package| package.name.as_str())
    }
}

#[cfg(test)]
pub(crate) mod fixture {
    //! Builds the metadata of small workspaces, in the format of cargo.

    use serde_json::json;

    use super::Metadata;

    /// A dependency: name, version requirement, and kind (`""`, `"dev"` or `"build"`).
    pub(crate) type Line = (&'static str, &'static str, &'static str);

    /// Creates a workspace from its members (name, folder, dependencies) and the packages outside it (name,
    /// dependencies). A package whose name ends in `-macros` is a procedural macro.
    pub(crate) fn workspace(members: &[(&str, &str, &[Line])], outside: &[(&str, &[Line])]) -> Metadata {
        let all = members
            .iter()
            .map(|&(name, folder, lines)| (name, format!("/top/{folder}/Cargo.toml"), lines))
            .chain(outside.iter().map(|&(name, lines)| (name, format!("/registry/{name}/Cargo.toml"), lines)));
        let kind = |kind: &str| if kind.is_empty() { json!(null) } else { json!(kind) };
        let mut packages = Vec::new();
        let mut nodes = Vec::new();
        for (name, manifest_path, lines) in all {
            let dependencies: Vec<_> =
                lines.iter().map(|line| json!({"name": line.0, "req": line.1, "kind": kind(line.2)})).collect();
            let deps: Vec<_> =
                lines.iter().map(|line| json!({"pkg": line.0, "dep_kinds": [{"kind": kind(line.2)}]})).collect();
            let target = if name.ends_with("-macros") { "proc-macro" } else { "lib" };
            packages.push(json!({"id": name, "name": name, "manifest_path": manifest_path,
                "dependencies": dependencies, "targets": [{"kind": [target]}]}));
            nodes.push(json!({"id": name, "deps": deps}));
        }
        let workspace_members: Vec<_> = members.iter().map(|member| member.0).collect();
        let document = json!({"packages": packages, "workspace_members": workspace_members,
            "workspace_root": "/top", "resolve": {"nodes": nodes}});
        Metadata::parse(document.to_string().as_bytes()).expect("cargo's format")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_ignores_build_and_dev_dependencies() {
        let metadata = fixture::workspace(
            &[("a", "a", &[("b", "*", ""), ("e", "*", "dev")])],
            &[("b", &[("c", "*", ""), ("d", "*", "build")]), ("c", &[]), ("d", &[]), ("e", &[])],
        );
        let a = metadata.members().next().expect("one member");
        assert_eq!(metadata.chain_to(a, "c"), Some(vec!["a", "b", "c"]));
        assert_eq!(metadata.chain_to(a, "d"), None);
        assert_eq!(metadata.chain_to(a, "e"), None);
        assert_eq!(metadata.manifest_of(a), "a/Cargo.toml");
    }
}
