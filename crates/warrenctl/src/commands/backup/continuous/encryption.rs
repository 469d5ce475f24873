//! Encrypts and authenticates the files of a repository.
//!
//! ```text
//! "WARRENK1" key id (8) salt (32) ciphertext tag (16)
//! ```
//!
//! The cipher is ChaCha20-Poly1305. HKDF-SHA256 derives each file's key from the repository's key
//! and a random salt, so the nonce can be zero. The tag also covers the file's path.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use ring::{hkdf, hmac};
use warren_backup::repository::{FileKind, FilePath, RepositoryError, Store};

use crate::failure::Failure;

const MAGIC: &[u8] = b"WARRENK1";
const KEY_ID_BYTES: usize = 8;
const SALT_BYTES: usize = 32;
const HEADER_BYTES: usize = MAGIC.len() + KEY_ID_BYTES + SALT_BYTES;
const KEY_FILE_BYTES_MAX: u64 = 4096;

/// A repository's key.
pub(super) struct Key([u8; 32]);

/// A store whose files are all encrypted with one key, or all unencrypted.
pub(super) struct EncryptedStore {
    files: Box<dyn Store + Send>,
    key: Option<Key>,
}

impl EncryptedStore {
    pub(super) fn new(files: Box<dyn Store + Send>, key: Option<Key>) -> Self {
        Self { files, key }
    }
}

impl Store for EncryptedStore {
    fn put(&self, path: &FilePath, bytes: &[u8]) -> Result<(), RepositoryError> {
        let Some(key) = &self.key else {
            return self.files.put(path, bytes);
        };
        let failed = |_| RepositoryError::Unavailable("failed to encrypt a file".to_owned());
        self.files
            .put(path, &key.seal(path, bytes).map_err(failed)?)
    }

    fn get(&self, path: &FilePath) -> Result<Vec<u8>, RepositoryError> {
        let bytes = self.files.get(path)?;
        match &self.key {
            Some(key) => key.open(path, bytes),
            // An unencrypted part may begin with any bytes.
            None if matches!(path.kind, FileKind::Instant(_)) && bytes.starts_with(MAGIC) => {
                let cause = "is encrypted; set --key-file or WARREN_BACKUP_KEY_FILE".to_owned();
                Err(RepositoryError::Incompatible(path.clone(), cause))
            }
            None => Ok(bytes),
        }
    }

    fn list(&self) -> Result<Vec<(FilePath, u64)>, RepositoryError> {
        let added = self.key.as_ref().map_or(0, |_| HEADER_BYTES + MAX_TAG_LEN);
        let mut files = self.files.list()?;
        for (_, bytes) in &mut files {
            *bytes = bytes.saturating_sub(added as u64);
        }
        Ok(files)
    }

    fn delete(&self, path: &FilePath) -> Result<(), RepositoryError> {
        self.files.delete(path)
    }
}

impl Key {
    /// Reads a key file. No error quotes it.
    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        let text = warren_text::read_file_up_to(file, KEY_FILE_BYTES_MAX);
        let key = text.map_err(|error| error.to_string());
        key.and_then(|text| Self::parse(&text)).map_err(|cause| {
            Failure::Input(format!(
                "failed to read the key from {}: {cause}; the file must hold 32 bytes in Base64, as from `openssl rand -base64 32`",
                file.display()
            ))
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let text: String = text.split_whitespace().collect();
        let bytes = STANDARD_NO_PAD.decode(text.trim_end_matches('='));
        let bytes = bytes.map_err(|_| "it is not Base64".to_owned())?;
        let key = bytes.try_into().map(Self);
        key.map_err(|bytes: Vec<u8>| format!("it has {} bytes", bytes.len()))
    }

    fn seal(&self, path: &FilePath, plain: &[u8]) -> Result<Vec<u8>, ring::error::Unspecified> {
        let salt: [u8; SALT_BYTES] =
            ring::rand::generate(&ring::rand::SystemRandom::new())?.expose();
        let mut sealed = Vec::with_capacity(HEADER_BYTES + plain.len() + MAX_TAG_LEN);
        for field in [MAGIC, &self.id(), &salt, plain] {
            sealed.extend_from_slice(field);
        }
        let tag = self.file_key(&salt)?.seal_in_place_separate_tag(
            Nonce::assume_unique_for_key([0; NONCE_LEN]),
            Aad::from(path.to_string()),
            &mut sealed[HEADER_BYTES..],
        )?;
        sealed.extend_from_slice(tag.as_ref());
        Ok(sealed)
    }

    fn open(&self, path: &FilePath, mut bytes: Vec<u8>) -> Result<Vec<u8>, RepositoryError> {
        let damaged = || {
            let cause = "it fails its authentication".to_owned();
            RepositoryError::Damaged(path.clone(), cause)
        };
        let incompatible = |cause: &str| RepositoryError::Incompatible(path.clone(), cause.into());
        let header = bytes.get(..HEADER_BYTES).ok_or_else(damaged)?;
        let (id, salt) = header
            .strip_prefix(MAGIC)
            .ok_or_else(|| {
                incompatible("is not encrypted in a format that this release knows; omit the key only if the follower had none")
            })?
            .split_at(KEY_ID_BYTES);
        if id != self.id() {
            return Err(incompatible(
                "was encrypted with another key; use that key, or a new destination for this one",
            ));
        }
        let opened = self.file_key(salt).and_then(|key| {
            let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
            let aad = Aad::from(path.to_string());
            Ok(key
                .open_within(nonce, aad, &mut bytes, HEADER_BYTES..)?
                .len())
        });
        bytes.truncate(opened.map_err(|_| damaged())?);
        Ok(bytes)
    }

    fn id(&self) -> [u8; KEY_ID_BYTES] {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        let tag = hmac::sign(&key, b"warren backup key id");
        std::array::from_fn(|index| tag.as_ref()[index])
    }

    fn file_key(&self, salt: &[u8]) -> Result<LessSafeKey, ring::error::Unspecified> {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0);
        let material = secret.expand(&[b"warren backup file"], &CHACHA20_POLY1305)?;
        Ok(LessSafeKey::new(UnboundKey::from(material)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Key = Key([7; 32]);

    fn part(number: u32) -> FilePath {
        let path = format!("c1-0000000000001-0000000000000002/part-{number:08}");
        FilePath::parse(&path).expect("the path is valid")
    }

    #[test]
    fn file_opens_only_unchanged_at_its_path_with_its_key() {
        let seal = || KEY.seal(&part(0), b"password").expect("sealing succeeds");
        let sealed = seal();
        assert_ne!(sealed[HEADER_BYTES..], seal()[HEADER_BYTES..]);
        assert_eq!(KEY.open(&part(0), sealed.clone()), Ok(b"password".to_vec()));
        assert!(KEY.open(&part(1), sealed.clone()).is_err());
        let other = Key([8; 32]).open(&part(0), sealed.clone());
        assert!(matches!(other, Err(RepositoryError::Incompatible(..))));
        for index in 0..sealed.len() {
            let mut altered = sealed.clone();
            altered[index] ^= 1;
            assert!(KEY.open(&part(0), altered).is_err(), "{index}");
            assert!(KEY.open(&part(0), sealed[..index].to_vec()).is_err());
        }
    }

    /// Every later release must open this file.
    #[test]
    fn released_format_opens() {
        let sealed = data_encoding::HEXLOWER.decode(b"57415252454e4b310617bef67eba8aa0000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f9156f37a2f9c349022ae5b1264ff45076ba4b805e93c91bb");
        let opened = KEY.open(&part(0), sealed.expect("the text is hexadecimal"));
        assert_eq!(opened, Ok(b"password".to_vec()));
    }

    #[test]
    fn key_may_have_white_space_and_lack_its_padding() {
        let text = STANDARD_NO_PAD.encode(KEY.0);
        for text in [format!(" {text}=\r\n\r\n"), text.clone()] {
            assert_eq!(Key::parse(&text).map(|key| key.0), Ok(KEY.0));
        }
        for text in ["", &text[4..], &"ab".repeat(32), "a passphrase!"] {
            assert!(Key::parse(text).is_err(), "{text}");
        }
    }
}
