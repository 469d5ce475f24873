//! Splits a JSON Web Token in compact form (RFC 7515) into its parts, without verifying it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value};

pub(super) type Claims = Map<String, Value>;

pub(super) struct Token<'a> {
    pub(super) algorithm: String,
    pub(super) key_id: Option<String>,
    pub(super) claims: Claims,
    /// The bytes that the signature covers.
    pub(super) signed: &'a [u8],
    pub(super) signature: Vec<u8>,
}

/// Why a text is not a token.
#[derive(Debug, thiserror::Error)]
pub(super) enum MalformedToken {
    #[error("it does not have three parts")]
    Parts,
    #[error("its header is not a JSON object")]
    Header,
    #[error("its header requires extensions (crit)")]
    Extensions,
    #[error("its header names no algorithm")]
    NoAlgorithm,
    #[error("its claims are not a JSON object")]
    Claims,
    #[error("its signature is not base64url")]
    Signature,
}

impl<'a> Token<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, MalformedToken> {
        let (signed, signature) = text.rsplit_once('.').ok_or(MalformedToken::Parts)?;
        let (header, claims) = signed.split_once('.').ok_or(MalformedToken::Parts)?;
        let header = parse_object(header).ok_or(MalformedToken::Header)?;
        if header.contains_key("crit") {
            return Err(MalformedToken::Extensions);
        }
        let member = |name| header.get(name).and_then(Value::as_str).map(str::to_owned);
        Ok(Self {
            algorithm: member("alg").ok_or(MalformedToken::NoAlgorithm)?,
            key_id: member("kid"),
            claims: parse_object(claims).ok_or(MalformedToken::Claims)?,
            signed: signed.as_bytes(),
            signature: decode(signature).ok_or(MalformedToken::Signature)?,
        })
    }
}

pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

fn parse_object(text: &str) -> Option<Claims> {
    serde_json::from_slice(&decode(text)?).ok()
}
