//! Reads the private key of a link's client certificate, which may be encrypted.

use super::unreadable;
use pkcs8::EncryptedPrivateKeyInfo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use std::io;
use std::path::Path;
use warren_links::KeyPassword;
use x509_parser::pem::Pem;

/// The header of OpenSSL's encrypted keys from before PKCS #8.
const LEGACY_HEADER: &str = "Proc-Type: 4,ENCRYPTED";

/// Reads the key in the PEM file at `path`. A key that is not encrypted needs no password.
pub(super) fn read(
    path: &Path,
    password: Option<&KeyPassword>,
) -> io::Result<PrivateKeyDer<'static>> {
    let failure =
        |cause: &str| io::Error::other(format!("failed to read {}: {cause}", path.display()));
    let file = std::fs::read(path).map_err(|error| failure(&error.to_string()))?;
    if String::from_utf8_lossy(&file).contains(LEGACY_HEADER) {
        return Err(failure(
            "the key has OpenSSL's legacy encryption; convert it with `openssl pkcs8 -topk8`",
        ));
    }
    let mut sections = Pem::iter_from_buffer(&file).map_while(Result::ok);
    let Some(encrypted) = sections.find(|section| section.label == "ENCRYPTED PRIVATE KEY") else {
        return PrivateKeyDer::from_pem_slice(&file).map_err(|error| unreadable(path, error));
    };
    let password =
        password.ok_or_else(|| failure("the key is encrypted; set password in the URI"))?;
    let encrypted = EncryptedPrivateKeyInfo::try_from(&encrypted.contents[..]).map_err(|_| {
        failure("the key's encryption is not supported; convert it with `openssl pkcs8 -topk8`")
    })?;
    let key = encrypted.decrypt(&password.0);
    let key = key.map_err(|_| failure("the password in the URI does not decrypt the key"))?;
    Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
}
