//! `citius-tidy` checks the rules of this project that the compiler does not check.
//!
//! Run `cargo run -p citius-tidy` anywhere in the checkout. It checks every file that git tracks or would add, and the
//! output of `cargo metadata`. It prints one line per finding, and exits with 1 if there is any. Each check is a
//! function from its input to a list of findings, so its tests need only a few lines of text and no checkout.
//!
//! | module | rule |
//! |---|---|
//! | [`arrows`] | a room depends only on the rooms allowed for it, and the wire crate on no I/O crate |
//! | [`manifests`] | exact versions, the workspace's lints and the optimisation levels are set as required |
//! | [`wrapped_crates`] | glommio, io-uring and openraft are each used by one module only |
//! | [`circles`] | the files of the mount's `tree/` do not import each other in a circle |
//! | [`purity`] | pure rooms use no clock, randomness, I/O or threads |
//! | [`unsafe_list`] | only listed files contain unsafe code, each for a stated reason |
//! | [`layout`] | the top level is fixed, files are short, and their names describe their contents |
//! | [`methods`] | no type of the replicated state has more than 200 methods |
//! | [`forbidden_text`] | no unfinished code, skipped tests, paths of one machine, or registry hosts |
//! | [`advice`] | messages quote the names in the commands that they advise |
//! | [`language`] | names and comments use standard terms instead of metaphors |
//! | [`links`] | relative links in Markdown files have a target |
//! | [`lines`] | `ci/tidy/lines.txt` has the lines of code of each crate; `--write-lines` rewrites it |
//!
//! [`allowlist`] reads the files that list exceptions from a rule.

mod advice;
mod allowlist;
mod arrows;
mod circles;
mod finding;
mod forbidden_text;
mod language;
mod layout;
mod lines;
mod links;
mod manifests;
mod metadata;
mod methods;
mod purity;
mod rust_source;
mod tree;
mod unsafe_list;
mod wrapped_crates;

use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};

use crate::finding::Finding;
use crate::metadata::Metadata;
use crate::rust_source::RustSource;
use crate::tree::Tree;

fn main() -> Result<ExitCode> {
    let root = checkout_root()?;
    let tree = Tree::load(Path::new(&root))?;
    match Vec::from_iter(std::env::args().skip(1)).as_slice() {
        [] => {}
        [flag] if flag == lines::WRITE_FLAG => {
            std::fs::write(Path::new(&root).join(lines::RECORD), lines::record(&tree))?;
            return Ok(ExitCode::SUCCESS);
        }
        _ => bail!("the only option is {}", lines::WRITE_FLAG),
    }
    let metadata = Metadata::load(Path::new(&root))?;
    let findings = check_all(&tree, &metadata);

    let mut out = io::stdout().lock();
    for finding in &findings {
        writeln!(out, "{finding}")?;
    }
    writeln!(out, "tidy: {} files, {} findings", tree.len(), findings.len())?;
    Ok(if findings.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs all checks, and returns their findings sorted by path and line.
fn check_all(tree: &Tree, metadata: &Metadata) -> Vec<Finding> {
    let (sources, mut findings) = RustSource::lex_all(tree);
    findings.extend(arrows::check(metadata));
    findings.extend(manifests::check(tree, metadata));
    findings.extend(wrapped_crates::check(&sources));
    findings.extend(circles::check(&sources));
    findings.extend(purity::check(&sources));
    findings.extend(unsafe_list::check(tree, &sources));
    findings.extend(layout::check(tree));
    findings.extend(methods::check(tree.texts()));
    findings.extend(forbidden_text::check(tree, &sources));
    findings.extend(advice::check(&sources));
    findings.extend(language::check(tree));
    findings.extend(links::check(tree));
    findings.extend(lines::check(tree));
    findings.sort();
    findings
}

fn checkout_root() -> Result<String> {
    let output = Command::new("git")
        .args(["rev-parse", "--show-toplevel"])
        .output()
        .context("cannot run git, which lists the files of the project: install git")?;
    if !output.status.success() {
        bail!("the current folder is not in a git checkout: run tidy inside the checkout of Citius");
    }
    let root = String::from_utf8(output.stdout).context("the path of the checkout is not UTF-8: move the checkout")?;
    Ok(root.trim_end().to_owned())
}
