//! Keys that verify tokens, read from PEM or from a JSON Web Key (RFC 7517).
//!
//! The type of the key decides which algorithms are possible. A token only selects among those, so
//! it cannot have a public key used as an HMAC secret.

use super::token::decode;
use ring::hmac;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde_json::Value;
use std::fmt;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::{PublicKey, RSAPublicKey};

/// The supported signature algorithms.
pub(super) const ALGORITHMS: [&str; 12] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA", "HS256",
    "HS384", "HS512",
];
const ED25519_OID: &str = "1.3.101.112";

#[derive(Clone)]
pub(super) struct Key {
    material: Material,
    /// The only algorithm that the key's owner allows.
    algorithm: Option<String>,
}

#[derive(Clone)]
enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An uncompressed point, whose length identifies the curve.
    Ecdsa(Vec<u8>),
    Ed25519(Vec<u8>),
    Hmac(Vec<u8>),
}

impl Key {
    /// Parses a key file: a public key or a certificate in PEM, or a JSON Web Key.
    pub(super) fn from_file(bytes: &[u8]) -> Option<Self> {
        if let Ok(jwk) = serde_json::from_slice(bytes) {
            return Self::from_jwk(&jwk);
        }
        let (_, pem) = x509_parser::pem::parse_x509_pem(bytes).ok()?;
        let material = match pem.label.as_str() {
            "CERTIFICATE" => Material::from_info(pem.parse_x509().ok()?.public_key())?,
            "RSA PUBLIC KEY" => {
                let (_, key) = RSAPublicKey::from_der(&pem.contents).ok()?;
                Material::rsa(key.modulus, key.exponent)
            }
            _ => Material::from_info(&SubjectPublicKeyInfo::from_der(&pem.contents).ok()?.1)?,
        };
        Some(Self {
            material,
            algorithm: None,
        })
    }

    /// Parses a JSON Web Key. Returns `None` unless it is a signature key of a supported type.
    pub(super) fn from_jwk(jwk: &Value) -> Option<Self> {
        if jwk["use"].as_str().is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let bytes = |name: &str| decode(jwk[name].as_str()?);
        let material = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("RSA", _) => Material::rsa(&bytes("n")?, &bytes("e")?),
            ("EC", Some("P-256" | "P-384")) => {
                Material::Ecdsa([vec![4], bytes("x")?, bytes("y")?].concat())
            }
            ("OKP", Some("Ed25519")) => Material::Ed25519(bytes("x")?),
            ("oct", _) => Material::Hmac(bytes("k").filter(|secret| !secret.is_empty())?),
            _ => return None,
        };
        let algorithm = jwk["alg"].as_str().map(str::to_owned);
        Some(Self {
            material,
            algorithm,
        })
    }

    /// Returns whether anybody who knows the key can also sign with it.
    pub(super) fn is_symmetric(&self) -> bool {
        matches!(self.material, Material::Hmac(_))
    }

    /// Returns whether the signature is valid, or `None` if the algorithm does not fit the key.
    pub(super) fn verify(&self, algorithm: &str, signed: &[u8], signature: &[u8]) -> Option<bool> {
        if self
            .algorithm
            .as_ref()
            .is_some_and(|only| only != algorithm)
        {
            return None;
        }
        let (scheme, key): (&dyn VerificationAlgorithm, _) = match (&self.material, algorithm) {
            (Material::Rsa(key), _) => {
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return None,
                };
                return Some(key.verify(parameters, signed, signature).is_ok());
            }
            (Material::Hmac(secret), _) => {
                let digest = match algorithm {
                    "HS256" => hmac::HMAC_SHA256,
                    "HS384" => hmac::HMAC_SHA384,
                    "HS512" => hmac::HMAC_SHA512,
                    _ => return None,
                };
                let key = hmac::Key::new(digest, secret);
                return Some(hmac::verify(&key, signed, signature).is_ok());
            }
            (Material::Ecdsa(point), "ES256") => (&signature::ECDSA_P256_SHA256_FIXED, point),
            (Material::Ecdsa(point), "ES384") => (&signature::ECDSA_P384_SHA384_FIXED, point),
            (Material::Ed25519(key), "EdDSA") => (&signature::ED25519, key),
            (Material::Ecdsa(_) | Material::Ed25519(_), _) => return None,
        };
        Some(
            UnparsedPublicKey::new(scheme, key)
                .verify(signed, signature)
                .is_ok(),
        )
    }
}

impl Material {
    fn from_info(info: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        if info.algorithm.algorithm.to_id_string() == ED25519_OID {
            return Some(Self::Ed25519(info.subject_public_key.data.to_vec()));
        }
        let key = info.parsed().ok()?;
        if let PublicKey::RSA(key) = &key {
            Some(Self::rsa(key.modulus, key.exponent))
        } else if let PublicKey::EC(point) = &key {
            matches!(point.data().len(), 65 | 97).then(|| Self::Ecdsa(point.data().to_vec()))
        } else {
            None
        }
    }

    fn rsa(modulus: &[u8], exponent: &[u8]) -> Self {
        let trim = |number: &[u8]| {
            number
                .iter()
                .copied()
                .skip_while(|byte| *byte == 0)
                .collect()
        };
        Self::Rsa(RsaPublicKeyComponents {
            n: trim(modulus),
            e: trim(exponent),
        })
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}
