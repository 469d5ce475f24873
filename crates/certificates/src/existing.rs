//! Parses an existing certificate, to decide whether it can be kept.

use std::net::IpAddr;
use std::path::Path;

use time::OffsetDateTime;
use x509_parser::error::X509Error;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// A parsed certificate file.
pub(crate) struct ExistingCertificate {
    pub not_after: OffsetDateTime,
    /// Subject alternative names: host names and IP addresses.
    pub names: Vec<String>,
    /// Whether the certificate is valid only for client authentication.
    pub is_client_only: bool,
    der: Vec<u8>,
}

impl ExistingCertificate {
    /// Reads a PEM certificate. Returns `None` if it is missing or invalid; the code that later
    /// uses the file reports that error.
    pub fn read(path: &Path) -> Option<Self> {
        let text = warren_text::read_pem(path).ok()?;
        let (_, pem) = parse_x509_pem(text.as_bytes()).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let uses = certificate.extended_key_usage().ok().flatten();
        let is_client_only = uses.is_some_and(|uses| {
            let uses = uses.value;
            uses.client_auth && !uses.server_auth && !uses.any
        });
        Some(Self {
            not_after: certificate.validity().not_after.to_datetime(),
            names: subject_alt_names(&certificate),
            is_client_only,
            der: pem.contents.clone(),
        })
    }

    /// Returns whether the certificate is valid for a host name or IP address, in any equivalent
    /// spelling.
    pub fn covers_host(&self, host: &str) -> bool {
        self.names.iter().any(|name| is_same_host(name, host))
    }

    /// Returns whether the issuer has the same name as `ca` but a different key, which means that
    /// `ca` replaced it.
    pub fn is_signed_by_replaced_ca(&self, ca: &Self) -> bool {
        let leaf = X509Certificate::from_der(&self.der);
        let (Ok((_, leaf)), Ok((_, ca))) = (leaf, X509Certificate::from_der(&ca.der)) else {
            return false;
        };
        leaf.issuer().as_raw() == ca.subject().as_raw()
            && leaf.verify_signature(Some(ca.public_key()))
                == Err(X509Error::SignatureVerificationError)
    }
}

/// Compares two hosts: IP addresses by value, and names case-insensitively.
pub(crate) fn is_same_host(one: &str, other: &str) -> bool {
    match (one.parse::<IpAddr>(), other.parse::<IpAddr>()) {
        (Ok(one), Ok(other)) => one == other,
        _ => one.eq_ignore_ascii_case(other),
    }
}

fn subject_alt_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.iter().flat_map(|names| &names.value.general_names);
    let names = names.filter_map(|name| {
        if let GeneralName::DNSName(name) = name {
            return Some((*name).to_owned());
        }
        let GeneralName::IPAddress(bytes) = name else {
            return None;
        };
        let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
        let v6 = || <[u8; 16]>::try_from(*bytes).map(IpAddr::from);
        v4.or_else(|_| v6()).ok().map(|ip| ip.to_string())
    });
    names.collect()
}
