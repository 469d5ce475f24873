//! A connection to an LDAP server (RFC 4511), with the operations that a login needs: StartTLS,
//! simple bind and search. One operation runs at a time, and the caller limits its duration.
//!
//! Referrals are ignored.

use super::ber::{self, BOOLEAN, ENUMERATED, INTEGER, Reader, SEQUENCE, SET, element, string};
use super::filter::Filter;
use crate::excerpt;
use crate::tcp::{self, Stream};
use rustls::pki_types::ServerName;
use std::io;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;

const MESSAGE_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of all responses to one search.
const SEARCH_BYTES_MAX: usize = 1 << 20;
/// Maximum number of entries that a search asks for.
const ENTRIES_MAX: u16 = 1000;
const START_TLS_OID: &[u8] = b"1.3.6.1.4.1.1466.20037";

const BIND_REQUEST: u8 = 0x60;
const BIND_RESPONSE: u8 = 0x61;
const SEARCH_REQUEST: u8 = 0x63;
const SEARCH_ENTRY: u8 = 0x64;
const SEARCH_DONE: u8 = 0x65;
const SEARCH_REFERENCE: u8 = 0x73;
const EXTENDED_REQUEST: u8 = 0x77;
const EXTENDED_RESPONSE: u8 = 0x78;
/// The tag of a simple bind's password, and of an extended request's name.
const CONTEXT_0: u8 = 0x80;
const SCOPE_BASE: u8 = 0;
const SCOPE_SUBTREE: u8 = 2;

/// The result codes of a search that found nothing: referral, noSuchObject and invalidDNSyntax.
const NOTHING_FOUND: [u32; 3] = [10, 32, 34];
/// The result codes of a search that found too much: sizeLimitExceeded and adminLimitExceeded.
const LIMIT_EXCEEDED: [u32; 2] = [4, 11];
const INSUFFICIENT_ACCESS: u32 = 50;

/// The reason why a server is unusable. The connection must be dropped.
#[derive(Debug, thiserror::Error)]
pub(super) enum LdapError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the response is not valid LDAP")]
    Malformed,
    #[error("the response is too large")]
    TooLarge,
    #[error("the user's groups exceed the server's size limit; raise that limit")]
    SizeLimit,
    #[error("{0} failed with {1}")]
    Failed(&'static str, Outcome),
}

/// The result of an operation.
#[derive(Debug, thiserror::Error)]
#[error("result code {code}{}{message}", if message.is_empty() { "" } else { ": " })]
pub(super) struct Outcome {
    pub(super) code: u32,
    message: String,
}

/// An entry that a search found.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) dn: String,
    /// The values of the requested attribute.
    pub(super) values: Vec<String>,
}

/// The result of a search.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) entries: Vec<Entry>,
    /// False if more entries match than were returned.
    pub(super) is_complete: bool,
}

/// The address of a server.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) url: String,
    name: ServerName<'static>,
    port: u16,
    is_ldaps: bool,
}

impl Server {
    pub(super) fn parse(url: &str) -> Option<Self> {
        let uri: hyper::Uri = url.parse().ok()?;
        let (is_ldaps, port) = match uri.scheme_str()? {
            "ldap" => (false, 389),
            "ldaps" => (true, 636),
            _ => return None,
        };
        let is_bare = uri.path() == "/" && !url.contains(['@', '?']);
        let host = uri.host().filter(|_| is_bare)?.trim_matches(['[', ']']);
        Some(Self {
            url: url.to_owned(),
            name: host.to_owned().try_into().ok()?,
            port: uri.port_u16().unwrap_or(port),
            is_ldaps,
        })
    }
}

pub(super) struct Connection {
    /// Not buffered, so that no bytes from before StartTLS can pass for encrypted ones.
    stream: Box<dyn Stream>,
    last_id: u8,
}

impl Connection {
    pub(super) async fn open(
        server: &Server,
        tls: &TlsConnector,
        use_starttls: bool,
    ) -> Result<Self, LdapError> {
        let tcp = tcp::connect(&server.name.to_str(), server.port).await?;
        let mut connection = Self {
            stream: Box::new(tcp),
            last_id: 0,
        };
        if use_starttls && !server.is_ldaps {
            connection
                .send(EXTENDED_REQUEST, &element(CONTEXT_0, START_TLS_OID))
                .await?;
            let outcome = connection.receive_outcome(EXTENDED_RESPONSE).await?;
            if outcome.code != 0 {
                return Err(LdapError::Failed("StartTLS", outcome));
            }
        }
        if use_starttls || server.is_ldaps {
            connection.stream =
                Box::new(tls.connect(server.name.clone(), connection.stream).await?);
        }
        Ok(connection)
    }

    pub(super) async fn bind(&mut self, name: &str, password: &[u8]) -> Result<Outcome, LdapError> {
        let request = [
            element(INTEGER, &[3]),
            string(name),
            element(CONTEXT_0, password),
        ];
        self.send(BIND_REQUEST, &request.concat()).await?;
        self.receive_outcome(BIND_RESPONSE).await
    }

    /// Returns the entry with this DN, if it exists and may be read.
    pub(super) async fn read(&mut self, dn: &str) -> Result<Option<Entry>, LdapError> {
        let filter = Filter::present("objectClass");
        match self.search(dn, SCOPE_BASE, &filter, None).await {
            Err(LdapError::Failed(_, outcome)) if outcome.code == INSUFFICIENT_ACCESS => Ok(None),
            found => Ok(found?.entries.pop()),
        }
    }

    /// Returns the matching entries below `base`, with the values of `attribute` if one is given.
    pub(super) async fn search_subtree(
        &mut self,
        base: &str,
        filter: &Filter,
        attribute: Option<&str>,
    ) -> Result<Found, LdapError> {
        self.search(base, SCOPE_SUBTREE, filter, attribute).await
    }

    async fn search(
        &mut self,
        base: &str,
        scope: u8,
        filter: &Filter,
        attribute: Option<&str>,
    ) -> Result<Found, LdapError> {
        let request = [
            string(base),
            element(ENUMERATED, &[scope]),
            // Aliases are not followed, the server's time limit applies, and values are returned.
            element(ENUMERATED, &[0]),
            element(INTEGER, &ENTRIES_MAX.to_be_bytes()),
            element(INTEGER, &[0]),
            element(BOOLEAN, &[0]),
            filter.0.clone(),
            // "1.1" requests no attribute.
            element(SEQUENCE, &string(attribute.unwrap_or("1.1"))),
        ];
        self.send(SEARCH_REQUEST, &request.concat()).await?;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while bytes <= SEARCH_BYTES_MAX {
            let (tag, content) = self.receive().await?;
            bytes += 1 + content.len();
            match tag {
                SEARCH_ENTRY => entries.push(parse_entry(&content).ok_or(LdapError::Malformed)?),
                SEARCH_REFERENCE => {}
                SEARCH_DONE => {
                    let outcome = parse_outcome(&content).ok_or(LdapError::Malformed)?;
                    let is_complete = outcome.code == 0 || NOTHING_FOUND.contains(&outcome.code);
                    let is_cut = LIMIT_EXCEEDED.contains(&outcome.code) && !entries.is_empty();
                    if !is_complete && !is_cut {
                        return Err(LdapError::Failed("the search", outcome));
                    }
                    return Ok(Found {
                        entries,
                        is_complete,
                    });
                }
                _ => return Err(LdapError::Malformed),
            }
        }
        Err(LdapError::TooLarge)
    }

    async fn send(&mut self, tag: u8, content: &[u8]) -> io::Result<()> {
        // An id may be reused once its operation has ended. These fit in one byte.
        self.last_id = self.last_id % 127 + 1;
        let message = [element(INTEGER, &[self.last_id]), element(tag, content)].concat();
        self.stream.write_all(&element(SEQUENCE, &message)).await?;
        self.stream.flush().await
    }

    async fn receive_outcome(&mut self, expected: u8) -> Result<Outcome, LdapError> {
        let (tag, content) = self.receive().await?;
        parse_outcome(&content)
            .filter(|_| tag == expected)
            .ok_or(LdapError::Malformed)
    }

    /// Reads the next response to the current operation, and returns its tag and content.
    async fn receive(&mut self) -> Result<(u8, Vec<u8>), LdapError> {
        let [tag, first] = self.stream.read_u16().await?.to_be_bytes();
        let extra = ber::extra_length_bytes(first).filter(|_| tag == SEQUENCE);
        let mut extra = vec![0; extra.ok_or(LdapError::Malformed)?];
        self.stream.read_exact(&mut extra).await?;
        let length = ber::length(first, &extra);
        if length > MESSAGE_BYTES_MAX {
            return Err(LdapError::TooLarge);
        }
        let mut message = vec![0; length];
        self.stream.read_exact(&mut message).await?;
        let mut reader = Reader(&message);
        match (reader.number(INTEGER), reader.any()) {
            (Some(id), Some((tag, content))) if id == u32::from(self.last_id) => {
                Ok((tag, content.to_vec()))
            }
            _ => Err(LdapError::Malformed),
        }
    }
}

fn parse_outcome(content: &[u8]) -> Option<Outcome> {
    let mut reader = Reader(content);
    let code = reader.number(ENUMERATED)?;
    let (_matched_dn, (_, message)) = (reader.any()?, reader.any()?);
    let message = excerpt(&String::from_utf8_lossy(message));
    Some(Outcome { code, message })
}

fn parse_entry(content: &[u8]) -> Option<Entry> {
    let mut reader = Reader(content);
    let dn = reader.text()?.to_owned();
    let (mut attributes, mut values) = (Reader(reader.expect(SEQUENCE)?), Vec::new());
    while !attributes.0.is_empty() {
        let mut attribute = Reader(attributes.expect(SEQUENCE)?);
        attribute.text()?;
        let mut set = Reader(attribute.expect(SET)?);
        while !set.0.is_empty() {
            values.push(set.text()?.to_owned());
        }
    }
    Some(Entry { dn, values })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn search_with_response(response: &[u8]) -> Result<Vec<Entry>, LdapError> {
        let stream = tokio::io::join(io::Cursor::new(response.to_vec()), tokio::io::sink());
        let mut connection = Connection {
            stream: Box::new(stream),
            last_id: 0,
        };
        let filter = Filter::present("uid");
        let found = connection.search_subtree("", &filter, Some("uid")).await;
        found.map(|found| found.entries)
    }

    fn message(tag: u8, parts: &[Vec<u8>]) -> Vec<u8> {
        element(
            SEQUENCE,
            &[element(INTEGER, &[1]), element(tag, &parts.concat())].concat(),
        )
    }

    #[tokio::test]
    async fn damaged_response_is_an_error_and_never_a_panic() {
        let uid = element(
            SEQUENCE,
            &[string("uid"), element(SET, &string("ann"))].concat(),
        );
        let entry = message(SEARCH_ENTRY, &[string("uid=ann"), element(SEQUENCE, &uid)]);
        let done = message(
            SEARCH_DONE,
            &[element(ENUMERATED, &[0]), string(""), string("")],
        );
        let response = [&entry[..], &done].concat();
        assert_eq!(
            search_with_response(&response).await.unwrap()[0].values,
            ["ann"]
        );
        for at in 0..response.len() {
            assert!(search_with_response(&response[..at]).await.is_err());
            for byte in [0, 1, 0x30, 0x7f, 0x80, 0x84, 0xff] {
                let mut damaged = response.clone();
                damaged[at] = byte;
                let entries = search_with_response(&damaged).await;
                assert!(entries.map_or(0, |entries| entries.len()) <= 1);
            }
        }
        let endless = entry.repeat(SEARCH_BYTES_MAX / 16);
        for response in [&endless[..], &[SEQUENCE, 0x84, 0xff, 0xff, 0xff, 0xff]] {
            assert!(matches!(
                search_with_response(response).await,
                Err(LdapError::TooLarge)
            ));
        }
    }
}
