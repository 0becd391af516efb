//! Verifies the hashes that the Hugging Face Hub lists for files: SHA-256 for those in Git LFS or Xet, and the git blob
//! id for all others.

use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};

/// Compares the content of a file with its hash.
pub struct Verifier {
    context: Context,
    expected: String,
}

impl Verifier {
    /// Creates a verifier for a file of `length` bytes. `hash` comes from [`TreeEntry::hash`](crate::TreeEntry::hash).
    pub fn new(hash: &str, length: u64) -> Self {
        let mut context = Context::new(if is_object_id(hash) { &SHA1_FOR_LEGACY_USE_ONLY } else { &SHA256 });
        if is_object_id(hash) {
            context.update(format!("blob {length}\0").as_bytes());
        }
        Self { context, expected: hash.to_owned() }
    }

    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.context.update(bytes);
    }

    /// Whether the bytes added so far have the expected hash.
    pub fn matches(&self) -> bool {
        let digest = self.context.clone().finish();
        String::from_iter(digest.as_ref().iter().map(|byte| format!("{byte:02x}"))) == self.expected
    }
}

/// The SHA-256 of some bytes.
pub fn sha256(bytes: &[u8]) -> Vec<u8> {
    ring::digest::digest(&SHA256, bytes).as_ref().to_vec()
}

/// Whether a text is the full id of a commit or of another git object.
pub fn is_object_id(text: &str) -> bool {
    is_hex(text, 40)
}

pub(crate) fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
