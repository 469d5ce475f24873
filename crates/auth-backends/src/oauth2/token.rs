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

impl<'a> Token<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, &'static str> {
        const PARTS: &str = "it does not have three parts";
        let (signed, signature) = text.rsplit_once('.').ok_or(PARTS)?;
        let (header, claims) = signed.split_once('.').ok_or(PARTS)?;
        let header = parse_object(header).ok_or("its header is not a JSON object")?;
        if header.contains_key("crit") {
            return Err("its header requires extensions (crit)");
        }
        let member = |name| header.get(name).and_then(Value::as_str).map(str::to_owned);
        Ok(Self {
            algorithm: member("alg").ok_or("its header names no algorithm")?,
            key_id: member("kid"),
            claims: parse_object(claims).ok_or("its claims are not a JSON object")?,
            signed: signed.as_bytes(),
            signature: decode(signature).ok_or("its signature is not base64url")?,
        })
    }
}

pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

fn parse_object(text: &str) -> Option<Claims> {
    serde_json::from_slice(&decode(text)?).ok()
}
