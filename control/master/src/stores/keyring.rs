//! Encrypts the secrets that go into the log with the cluster's *store key*, which is random.
//!
//! ```text
//!  citius-encrypted: base64( ciphertext | tag (16) | nonce (12) )          ChaCha20-Poly1305
//! ```
//! Each master keeps the key in a file of its home. It reaches the other masters through the log, encrypted for the
//! holders of the cluster's token. So a master that joins needs only the token, and a master that has the file needs no
//! particular token. Backups lack that copy.
//!
//! A cluster has several keys if it was restored without its file, made a new one, and got the old one later. Any of
//! them may encrypt, and none is ever forgotten.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use citius_understore::Registry;
use citius_wire::{Failure, Secret, Status, Token, read_settings};
use parking_lot::Mutex;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::table::is_own_option;
use crate::state::{Change, EncryptionChange, MountOptions, State};
use crate::{Error, home};

/// The store keys that a master knows.
pub(crate) struct Keyring {
    /// `None` in a standby and in the simulator.
    file: Option<PathBuf>,
    /// Encrypts the keys themselves, for the other masters.
    sharing: Cipher,
    under_stores: Registry,
    keys: Mutex<Keys>,
}

#[derive(Default)]
struct Keys {
    /// Each is 64 hexadecimal digits.
    all: Vec<Secret>,
    /// How many of them the file has.
    saved: usize,
}

impl Keyring {
    /// A keyring without keys and without a file.
    pub(crate) fn new(token: &Token, under_stores: Registry) -> Self {
        let sharing = Cipher::new("citius 2027-01-05 sharing of store keys", &token.0);
        Self { file: None, sharing, under_stores, keys: Mutex::default() }
    }

    /// Reads the keys of a home. A damaged file does not stop the master, because only some mounts need it.
    pub(crate) fn of_home(home: &Path, token: &Token, under_stores: Registry) -> Result<Self, Error> {
        let file = home.join(home::STORE_KEY_FILE);
        let text = Secret::from(match File::open(&file).and_then(read_settings) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => String::new(),
            read => read.map_err(Error::home("read", &file))?,
        });
        let lines = text.expose().split_whitespace().filter(|line| Token::from_hex(line).is_some());
        let all = Vec::from_iter(lines.map(Secret::from));
        if all.is_empty() && file.exists() {
            tracing::warn!("{} has no key of 64 hexadecimal digits, and will be replaced", file.display());
        }
        let keys = Mutex::new(Keys { saved: all.len(), all });
        Ok(Self { file: Some(file), keys, ..Self::new(token, under_stores) })
    }

    /// Adds the keys that other masters have shared, and returns them.
    pub(crate) fn learn(&self, shared: &[Secret]) -> Vec<Secret> {
        let learnt = Vec::from_iter(shared.iter().filter_map(|key| self.sharing.decrypt(key)));
        let mut keys = self.keys.lock();
        for key in &learnt {
            if !keys.all.contains(key) {
                keys.all.push(key.clone());
            }
        }
        learnt
    }

    /// Writes new keys to the file. This does blocking I/O if there are any.
    pub(crate) fn save(&self) -> Result<(), Error> {
        let mut keys = self.keys.lock();
        let Some(file) = self.file.as_ref().filter(|_| keys.saved < keys.all.len()) else { return Ok(()) };
        let text = Secret::from(Vec::from_iter(keys.all.iter().map(Secret::expose)).join("\n"));
        home::write(file, text.expose())?;
        keys.saved = keys.all.len();
        Ok(())
    }

    /// Returns the change that shares all keys under the present token, unless `shared` has them. Makes the first key.
    pub(crate) fn share(&self, shared: &[Secret]) -> Result<Option<Change>, Failure> {
        let learnt = self.learn(shared);
        let mut keys = self.keys.lock();
        if keys.all.is_empty() {
            keys.all.push(Token(random()?).to_hex().into());
        }
        if keys.all.iter().all(|key| learnt.contains(key)) {
            return Ok(None);
        }
        let shared = keys.all.iter().map(|key| self.sharing.encrypt(key)).collect::<Result<_, _>>()?;
        Ok(Some(EncryptionChange::ShareKeys(shared).into()))
    }

    /// Returns the changes that encrypt the clear secrets of a state.
    pub(crate) fn encrypt_state(&self, state: &State) -> Result<Vec<Change>, Failure> {
        let mut changes = Vec::new();
        for mount in
            state.mounts().iter().filter(|mount| mount.options.0.iter().any(|option| self.is_clear_secret(option)))
        {
            let mut options = mount.options.clone();
            self.encrypt_options(&mut options)?;
            changes.push(EncryptionChange::Options { mount: mount.id, generation: mount.generation, options }.into());
        }
        for mut key in state.objects().access_keys().filter(|key| !is_encrypted(&key.secret)).cloned() {
            key.secret = self.encrypt(&key.secret)?;
            changes.push(EncryptionChange::AccessKey(key).into());
        }
        Ok(changes)
    }

    /// Encrypts the values that listings hide. The others stay readable, so a lost key costs only the secrets.
    pub(crate) fn encrypt_options(&self, options: &mut MountOptions) -> Result<(), Failure> {
        for (_, value) in options.0.iter_mut().filter(|option| self.is_clear_secret(option)) {
            *value = self.encrypt(value)?;
        }
        Ok(())
    }

    pub(crate) fn encrypt(&self, secret: &Secret) -> Result<Secret, Failure> {
        let cipher = self.keys.lock().all.first().map(Cipher::of_store_key);
        cipher
            .ok_or_else(|| Failure::new(Status::Unavailable, "the cluster is being set up: try again"))?
            .encrypt(secret)
    }

    /// Decrypts a secret. It stays as it is if it is clear, or if no key fits. A store then refuses to open.
    pub(crate) fn decrypt(&self, secret: &mut Secret) {
        if is_encrypted(secret)
            && let Some(clear) = self.keys.lock().all.iter().find_map(|key| Cipher::of_store_key(key).decrypt(secret))
        {
            *secret = clear;
        }
    }

    /// As [`Self::decrypt`], for the options of a mount.
    pub(crate) fn decrypted(&self, options: &MountOptions) -> Vec<(String, Secret)> {
        let mut options = options.0.clone();
        options.iter_mut().for_each(|(_, value)| self.decrypt(value));
        options
    }

    fn is_clear_secret(&self, (name, value): &(String, Secret)) -> bool {
        !is_encrypted(value) && !is_own_option(name) && self.under_stores.is_secret(name, value.expose())
    }
}

pub(crate) fn is_encrypted(secret: &Secret) -> bool {
    secret.expose().starts_with(Registry::ENCRYPTED_PREFIX)
}

/// Works in place, so that it leaves no clear copy in freed memory.
struct Cipher(LessSafeKey);

impl Cipher {
    fn new(purpose: &str, material: &[u8]) -> Self {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &blake3::derive_key(purpose, material));
        Self(LessSafeKey::new(key.expect("the algorithm takes 32 bytes")))
    }

    fn of_store_key(key: &Secret) -> Self {
        Self::new("citius 2027-01-05 store key", key.expose().as_bytes())
    }

    fn encrypt(&self, clear: &Secret) -> Result<Secret, Failure> {
        let nonce = random()?;
        let mut bytes = clear.expose().as_bytes().to_vec();
        let tag = self.0.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes);
        bytes.extend_from_slice(tag.expect("a secret is shorter than 256 GiB").as_ref());
        bytes.extend(nonce);
        Ok([Registry::ENCRYPTED_PREFIX, &STANDARD_NO_PAD.encode(bytes)].concat().into())
    }

    fn decrypt(&self, encrypted: &Secret) -> Option<Secret> {
        let mut bytes = STANDARD_NO_PAD.decode(encrypted.expose().strip_prefix(Registry::ENCRYPTED_PREFIX)?).ok()?;
        let (text, nonce) = bytes.split_last_chunk_mut::<NONCE_LEN>()?;
        let length = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), text).ok()?.len();
        bytes.truncate(length);
        String::from_utf8(bytes).ok().map(Secret::from)
    }
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], Failure> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| Failure::new(Status::Internal, error.to_string()))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const TOKEN: Token = Token([7; 32]);

    fn open(home: &Path, token: &Token) -> Keyring {
        Keyring::of_home(home, token, Registry::default()).unwrap()
    }

    fn shared_by(keyring: &Keyring, before: &[Secret]) -> Vec<Secret> {
        let Some(Change::Encryption(change)) = keyring.share(before).unwrap() else { panic!("nothing is shared") };
        let EncryptionChange::ShareKeys(shared) = *change else { panic!("{change:?}") };
        shared
    }

    fn decrypted(keyring: &Keyring, secret: &str) -> String {
        let mut secret = Secret::from(secret);
        keyring.decrypt(&mut secret);
        secret.expose().to_owned()
    }

    /// Backups hold this format for good. The value was made by another implementation of the cipher.
    #[test]
    fn golden_value_is_decrypted_and_a_changed_one_is_not() {
        const GOLDEN: &str = "citius-encrypted:b7taeUR9ttL251iR7rm9C5c5g9OSe5oAAQIDBAUGBwgJCgs";
        let home = tempfile::tempdir().unwrap();
        std::fs::write(home.path().join("store-key"), format!("\u{feff}{}\r\ndamaged\n", "ab".repeat(32))).unwrap();
        let keyring = open(home.path(), &TOKEN);
        assert_eq!(decrypted(&keyring, GOLDEN), "hunter2");
        let cut = (0..GOLDEN.len()).map(|length| GOLDEN[..length].to_owned());
        for changed in cut.chain([GOLDEN.replacen(':', ":AAAA", 1)]) {
            assert_eq!(decrypted(&keyring, &changed), changed);
        }
    }

    #[test]
    fn the_key_comes_from_the_file_or_from_the_log_and_never_from_the_token_alone() {
        let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let founder = open(first.path(), &TOKEN);
        let shared = shared_by(&founder, &[]);
        assert!(founder.share(&shared).unwrap().is_none());
        founder.save().unwrap();
        let secret = founder.encrypt(&"hunter2".into()).unwrap();
        assert_ne!(secret, founder.encrypt(&"hunter2".into()).unwrap(), "each value has a nonce of its own");

        std::fs::write(second.path().join("store-key"), [0xff; 65]).unwrap();
        let other = open(second.path(), &TOKEN);
        shared_by(&other, &[]);
        assert_eq!(decrypted(&other, secret.expose()), secret.expose());
        assert_eq!(shared_by(&other, &shared).len(), 2);
        assert_eq!(decrypted(&other, secret.expose()), "hunter2");

        let with_new_token = open(first.path(), &Token([8; 32]));
        assert_eq!(decrypted(&with_new_token, secret.expose()), "hunter2");
        assert!(founder.learn(&shared_by(&with_new_token, &shared)).is_empty(), "the old token opens nothing");
    }

    #[test]
    fn only_what_listings_hide_is_encrypted() {
        let keyring = Keyring::new(&TOKEN, Registry::default());
        shared_by(&keyring, &[]);
        let given = [("aws_region", "eu"), ("Fallback", "true"), ("endpoint", "https://me:pass@host"), ("new", "key")];
        let clear = Vec::from_iter(given.map(|(name, value)| (name.to_owned(), Secret::from(value))));
        let mut options = MountOptions(clear.clone());
        for _ in 0..2 {
            keyring.encrypt_options(&mut options).unwrap();
            assert!(options.0.iter().map(|(_, value)| is_encrypted(value)).eq([false, false, true, true]));
            assert_eq!(keyring.decrypted(&options), clear);
        }
    }
}
