//! Compares the namespace with a simple reference model: a map of whole paths.

use super::*;
use crate::files::table::FileSlot;
use crate::namespace::{Links, Namespace, NamespaceBuilder};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
enum Step {
    /// Links or unlinks one item at a path.
    Toggle(String, u8),
    Relocate(String, String),
    /// Replaces the tree with a restored copy.
    Restore,
}

fn any_path() -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(vec!["a", "ab", "b", "ü", "c-0123456789"]), 1..5)
        .prop_map(|names| format!("/{}", names.join("/")))
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => (any_path(), 0_u8..3).prop_map(|(path, what)| Step::Toggle(path, what)),
        4 => (any_path(), any_path()).prop_map(|(from, to)| Step::Relocate(from, to)),
        1 => Just(Step::Restore),
    ]
}

fn toggle(links: &mut Links, what: u8) {
    let slot = Some(FileSlot::of_complete(3));
    match what {
        0 => links.file = if links.file.is_some() { None } else { slot },
        1 => links.writer = if links.writer.is_some() { None } else { slot },
        _ => links.mount = if links.mount.is_some() { None } else { Some(MountId(5)) },
    }
}

/// Whole paths and the items linked to them.
type PathMap = BTreeMap<String, Links>;

fn below<'a>(model: &'a PathMap, dir: &'a str) -> impl Iterator<Item = (&'a String, &'a Links)> {
    let prefix = if dir == "/" { "/".to_owned() } else { format!("{dir}/") };
    model.iter().filter(move |(path, _)| path.starts_with(&prefix))
}

fn apply(tree: &mut Namespace, model: &mut PathMap, step: &Step) {
    match step {
        Step::Toggle(text, what) => {
            tree.link(&path(text), |links| toggle(links, *what));
            let links = model.entry(text.clone()).or_default();
            toggle(links, *what);
            if *links == Links::default() {
                model.remove(text);
            }
        }
        Step::Relocate(from, to) => {
            let from_path = path(from);
            let to_path = path(to);
            let is_free = !model.contains_key(to) && below(model, to).next().is_none();
            let Some(inode) = tree.find(&from_path) else { return };
            if !is_free || to_path.is_under(&from_path) {
                return;
            }
            tree.relocate(inode, &to_path);
            assert_eq!(tree.find(&to_path), Some(inode), "moving does not change the inode");
            let moved: Vec<String> =
                below(model, from).map(|(path, _)| path.clone()).chain(Some(from.clone())).collect();
            for old in moved {
                if let Some(links) = model.remove(&old) {
                    model.insert(format!("{to}{}", &old[from.len()..]), links);
                }
            }
        }
        Step::Restore => {
            let mut builder = NamespaceBuilder::default();
            for (depth, name, links) in tree.in_order() {
                builder.push(depth, name, links).unwrap();
            }
            let restored = builder.finish().unwrap();
            assert!(restored.in_order().eq(tree.in_order()));
            *tree = restored;
        }
    }
}

fn compare(tree: &Namespace, model: &PathMap) {
    tree.validate();
    let mut known: BTreeSet<String> = BTreeSet::from(["/".to_owned()]);
    for text in model.keys() {
        let mut above = Some(path(text));
        while let Some(path) = above {
            known.insert(path.as_str().to_owned());
            above = path.parent();
        }
    }
    assert_eq!(tree.len(), known.len());
    for text in &known {
        let inode = tree.find(&path(text)).unwrap();
        assert_eq!(tree.path(inode).as_str(), text);
        assert_eq!(tree.links(inode), model.get(text).copied().unwrap_or_default());
        let mut here = below(model, text).map(|(_, links)| links).chain(model.get(text));
        assert_eq!(tree.is_visible(inode), here.any(|links| links.file.is_some() || links.mount.is_some()));
        assert_eq!(tree.has_children(inode), below(model, text).next().is_some());
        for after in ["", "a", "ab", "bb"] {
            let expected: Vec<&str> = known
                .iter()
                .filter(|child| path(child).parent().is_some_and(|parent| parent.as_str() == text))
                .map(|child| &child[child.rfind('/').unwrap() + 1..])
                .filter(|name| *name > after)
                .collect();
            let found: Vec<&str> = tree.children_after(inode, after).map(|(name, _)| name).collect();
            assert_eq!(found, expected, "{text} after {after:?}");
        }
        let subtree: BTreeSet<String> =
            tree.subtree(inode).map(|(inode, _)| tree.path(inode).as_str().to_owned()).collect();
        let is_in_subtree = |other: &&String| path(other).is_under(&path(text));
        assert_eq!(subtree, known.iter().filter(is_in_subtree).cloned().collect());
        for (member, bytes) in tree.subtree(inode) {
            let prefix = if text == "/" { 0 } else { text.len() };
            let whole = tree.path(member);
            assert_eq!(if whole.is_root() { 0 } else { whole.as_str().len() } - prefix, bytes);
        }
    }
    for missing in ["/zz", "/a/zz", "/zz/a"] {
        assert_eq!(tree.find(&path(missing)), None);
    }
}

proptest! {
    #[test]
    fn behaves_like_a_map_of_paths(steps in prop::collection::vec(any_step(), 1..120)) {
        let mut tree = Namespace::default();
        let mut model = PathMap::new();
        for step in &steps {
            apply(&mut tree, &mut model, step);
        }
        compare(&tree, &model);
        // Removing all links leaves an empty tree.
        for (text, links) in std::mem::take(&mut model) {
            let inode = tree.find(&path(&text)).unwrap();
            prop_assert_eq!(tree.links(inode), links);
            tree.relink(inode, |links| *links = Links::default());
        }
        compare(&tree, &model);
        prop_assert_eq!(tree.len(), 1);
    }
}

#[test]
fn invalid_trees_are_not_restored() {
    let restores = |nodes: &[(usize, &str)]| {
        let mut builder = NamespaceBuilder::default();
        let pushed = nodes.iter().try_for_each(|(depth, name)| builder.push(*depth, name, Links::default()));
        pushed.and_then(|()| builder.finish()).is_some()
    };
    assert!(restores(&[(0, ""), (1, "a"), (2, "c"), (1, "b")]));
    for nodes in [
        &[][..],
        &[(0, "name")],
        &[(1, "a")],
        &[(0, ""), (0, "")],
        &[(0, ""), (1, "")],
        &[(0, ""), (2, "a")],
        &[(0, ""), (1, "a"), (1, "a")],
        &[(0, ""), (1, "b"), (1, "a")],
        &[(0, ""), (1, &"n".repeat(256))],
    ] {
        assert!(!restores(nodes), "{nodes:?}");
    }
}
