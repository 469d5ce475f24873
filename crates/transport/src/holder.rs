//! The identity of a certificate's holder.
//!
//! The cluster's CA may have signed certificates of others than nodes, and one node's certificate
//! does not make its holder another node: so a node's carries the DNS name [`SERVER_NAME`], and the
//! node's own beside it, and is not a client's alone.

use crate::SERVER_NAME;
use quinn::Connection;
use rustls::pki_types::CertificateDer;
use std::net::IpAddr;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The holder of a certificate that was checked before, as the certificate names it.
#[derive(Clone, Debug)]
pub(crate) struct Holder {
    subject: String,
    /// DNS names, and addresses: a node may be called like one, and its certificate has it as such.
    names: Vec<String>,
    /// Good for a client's end of a connection only.
    is_client: bool,
}

/// Names that are told when something is wrong with them.
const NAMES_TOLD: usize = 8;

impl Holder {
    pub(crate) fn read(certificate: &[u8]) -> Result<Self, String> {
        let (_, certificate) =
            X509Certificate::from_der(certificate).map_err(|error| error.to_string())?;
        let alternatives = certificate
            .subject_alternative_name()
            .map_err(|error| error.to_string())?;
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
        let uses = certificate
            .extended_key_usage()
            .map_err(|error| error.to_string())?;
        Ok(Self {
            subject: certificate.subject().to_string(),
            names: names.collect(),
            is_client: uses.is_some_and(|uses| !uses.value.server_auth && !uses.value.any),
        })
    }

    /// The holder at the other end. An error is why it cannot be a node, in words for both ends.
    pub(crate) fn of(connection: &Connection) -> Result<Self, String> {
        let shown = connection
            .peer_identity()
            .and_then(|shown| shown.downcast::<Vec<CertificateDer<'static>>>().ok());
        let own = shown.as_ref().and_then(|chain| chain.first());
        let holder = Self::read(own.ok_or("no certificate was shown")?)?;
        let problem = if !holder.is_called(SERVER_NAME) {
            format!("it lacks the DNS name {SERVER_NAME:?}")
        } else if holder.is_client {
            "it is for clients only".to_owned()
        } else {
            return Ok(holder);
        };
        Err(format!(
            "the certificate of {:?} is not a node's: {problem}",
            holder.subject
        ))
    }

    /// Whether the certificate carries that name; its case does not matter, nor how an address is
    /// written.
    pub(crate) fn is_called(&self, name: &str) -> bool {
        let name = name
            .parse::<IpAddr>()
            .map_or_else(|_| name.to_owned(), |ip| ip.to_string());
        self.names.iter().any(|own| own.eq_ignore_ascii_case(&name))
    }

    /// The names that it carries, to be told.
    pub(crate) fn names(&self) -> String {
        let told = self.names.iter().take(NAMES_TOLD);
        let told: Vec<String> = told.map(|name| format!("{name:?}")).collect();
        let more = if self.names.len() > NAMES_TOLD {
            ", …"
        } else {
            ""
        };
        told.join(", ") + more
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let v6 = || <[u8; 16]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| v6()).ok()
}
