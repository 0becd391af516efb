//! A string that must not leak: the value of a mount option, which may be a key.
//!
//! It is wiped from memory when dropped, never printed, and compared in constant time. On the wire and in the log it is
//! an ordinary string, because both are readable only by those who may know it.

use core::fmt;

use rkyv::{Archive, Deserialize, Serialize};
use zeroize::Zeroize;

/// A string that is wiped on drop and never printed.
#[derive(Archive, Serialize, Deserialize, Clone, Default, Eq)]
pub struct Secret(String);

impl Secret {
    /// Takes ownership of a string.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The string.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

/// Does not copy the string, so that no other copy stays in memory.
impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl Drop for Secret {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        let ours = self.0.as_bytes();
        let theirs = other.0.as_bytes();
        let differing = ours.iter().zip(theirs).fold(0, |differing, (our, their)| differing | (our ^ their));
        ours.len() == theirs.len() && core::hint::black_box(differing) == 0
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_by_content_and_prints_nothing() {
        let text = Secret::from("hunter2");
        assert_eq!(text, Secret::from("hunter2".to_owned()));
        for other in ["", "hunter", "hunter3", "Hunter2", "hunter22"] {
            assert_ne!(text, other.into());
        }
        assert_eq!(format!("{text:?} {:?}", Some(&text)).matches("hunter2").count(), 0);
        assert_eq!(text.expose(), "hunter2");
    }
}
