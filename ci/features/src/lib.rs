//! Gives the tests of every crate the same features of their dependencies, so that these are compiled once.
//!
//! Cargo enables only the features that the selected crates ask for, so `cargo test -p CRATE` would compile another
//! variant of tokio, and of all that depends on it. Every crate therefore has this empty one as a dev-dependency, and
//! its manifest asks for the features of the whole workspace. Release builds ignore dev-dependencies.
//!
//! `ci/test features` says what the manifest lacks. Cargo's `resolver.feature-unification` will replace this crate once
//! it is stable.
