//! Extracts a node's identity from its certificate, for the link handshake.
//!
//! The cluster CA may also sign certificates that are not for nodes, and one node must not be able
//! to impersonate another. A node certificate must therefore contain both the DNS name
//! [`SERVER_NAME`] and the node's own name, and must not be restricted to client authentication.

use crate::SERVER_NAME;
use quinn::Connection;
use rustls::pki_types::{CertificateDer, InvalidDnsNameError};
use std::net::IpAddr;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509Error};

/// The subject and names in a certificate that has already been verified.
#[derive(Clone, Debug)]
pub(crate) struct CertificateIdentity {
    subject: String,
    /// The DNS names and IP addresses. A node may be named after an IP address, which its
    /// certificate then lists as one.
    names: Vec<String>,
    /// Whether the certificate is valid only for client authentication.
    is_client_only: bool,
}

/// Why a certificate is not accepted as a node's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error("no certificate was presented")]
    NotPresented,
    #[error("no certificate found")]
    EmptyChain,
    #[error(transparent)]
    Syntax(#[from] x509_parser::nom::Err<X509Error>),
    #[error(transparent)]
    Extension(#[from] X509Error),
    #[error(transparent)]
    ServerName(#[from] InvalidDnsNameError),
    #[error(transparent)]
    Verification(#[from] rustls::Error),
    #[error(
        "the certificate of {0:?} is not a node certificate: it lacks the DNS name {SERVER_NAME:?}"
    )]
    NoServerName(String),
    #[error("the certificate of {0:?} is not a node certificate: it is for clients only")]
    ClientOnly(String),
}

/// The maximum number of names listed in an error message.
const DISPLAYED_NAMES_MAX: usize = 8;

impl CertificateIdentity {
    pub(crate) fn from_der(certificate: &[u8]) -> Result<Self, CertificateError> {
        let (_, certificate) = X509Certificate::from_der(certificate)?;
        let alternatives = certificate.subject_alternative_name()?;
        let all = alternatives.iter().flat_map(|all| &all.value.general_names);
        let names = all.filter_map(|name| {
            if let GeneralName::DNSName(name) = name {
                Some((*name).to_owned())
            } else if let GeneralName::IPAddress(bytes) = name {
                address(bytes).map(|ip| ip.to_string())
            } else {
                None
            }
        });
        let uses = certificate.extended_key_usage()?;
        Ok(Self {
            subject: certificate.subject().to_string(),
            names: names.collect(),
            is_client_only: uses.is_some_and(|uses| !uses.value.server_auth && !uses.value.any),
        })
    }

    /// Returns the identity of the connection's peer. If the certificate is not a node certificate,
    /// the error explains why and is suitable for both sides' logs.
    pub(crate) fn from_connection(connection: &Connection) -> Result<Self, CertificateError> {
        let presented = connection
            .peer_identity()
            .and_then(|presented| presented.downcast::<Vec<CertificateDer<'static>>>().ok());
        let leaf = presented.as_ref().and_then(|chain| chain.first());
        let identity = Self::from_der(leaf.ok_or(CertificateError::NotPresented)?)?;
        if !identity.has_name(SERVER_NAME) {
            Err(CertificateError::NoServerName(identity.subject))
        } else if identity.is_client_only {
            Err(CertificateError::ClientOnly(identity.subject))
        } else {
            Ok(identity)
        }
    }

    /// Returns whether the certificate contains `name`, ignoring case and IP address notation.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        let name = name
            .parse::<IpAddr>()
            .map_or_else(|_| name.to_owned(), |ip| ip.to_string());
        self.names.iter().any(|own| own.eq_ignore_ascii_case(&name))
    }

    /// Formats the certificate's names for an error message.
    pub(crate) fn display_names(&self) -> String {
        let quoted = self.names.iter().take(DISPLAYED_NAMES_MAX);
        let quoted: Vec<String> = quoted.map(|name| format!("{name:?}")).collect();
        let more = if self.names.len() > DISPLAYED_NAMES_MAX {
            ", …"
        } else {
            ""
        };
        quoted.join(", ") + more
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let v6 = || <[u8; 16]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| v6()).ok()
}
