//! Checks of a certificate that is there already.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use time::OffsetDateTime;
use x509_parser::error::X509Error;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// A certificate that can be read.
pub(crate) struct ExistingCertificate {
    pub not_after: OffsetDateTime,
    /// Names and addresses that it is valid for.
    pub names: Vec<String>,
    /// Whether it is good for a client's end of a connection only.
    pub is_client_only: bool,
    der: Vec<u8>,
}

impl ExistingCertificate {
    /// None if there is none, or none that can be read: whoever uses it will say so.
    pub fn read(path: &Path) -> Option<Self> {
        let text = fs::read(path).ok()?;
        let (_, pem) = parse_x509_pem(&text).ok()?;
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

    /// Whether it is valid for a name or address, however that is written.
    pub fn covers_host(&self, host: &str) -> bool {
        self.names.iter().any(|name| is_same_host(name, host))
    }

    /// Whether a CA of this one's name has signed it that had another key: one that this one has
    /// replaced.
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

/// Whether two names or addresses are one.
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
