//! Application close codes for peer connections, and the translation of QUIC and TLS errors into
//! messages for operators.

use quinn::{ConnectionError, VarInt};

pub(crate) const SILENCE_REASON: &str = "no packets received within the idle timeout";

/// The application error code sent when a connection is closed. A text reason accompanies it.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub(crate) enum CloseCode {
    /// The node is shutting down.
    Shutdown,
    /// The node rejects this peer, for the accompanying reason.
    Refused,
    /// A newer link to the same peer replaces this one.
    Replaced,
    /// The peer violated the link protocol.
    Protocol,
    /// The peer is silent, or it stopped reading and the send queue overflowed.
    Stalled,
    /// The application closed the link.
    Requested,
    /// A dial-back request was accepted. This is not an error.
    DialBackAccepted,
    /// A forced recovery has replaced the peer's cluster by this node's.
    Superseded,
}

impl CloseCode {
    pub(crate) fn value(self) -> VarInt {
        VarInt::from_u32(match self {
            CloseCode::Shutdown => 0,
            CloseCode::Refused => 1,
            CloseCode::Replaced => 2,
            CloseCode::Protocol => 3,
            CloseCode::Stalled => 4,
            CloseCode::Requested => 5,
            CloseCode::DialBackAccepted => 6,
            CloseCode::Superseded => 7,
        })
    }
}

/// The reason a connection ended, classified by how the caller should react.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Disconnect {
    /// One side rejected the other, in TLS or in the handshake. Retrying fails until the
    /// configuration changes.
    Refused(String),
    /// The peer accepted this node's dial-back request.
    DialBackAccepted,
    /// Any other failure. A retry may succeed.
    Lost(String),
}

impl Disconnect {
    pub(crate) fn from_error(error: &ConnectionError) -> Disconnect {
        match error {
            ConnectionError::ApplicationClosed(close)
                if close.error_code == CloseCode::DialBackAccepted.value() =>
            {
                Disconnect::DialBackAccepted
            }
            ConnectionError::ApplicationClosed(close)
                if close.error_code == CloseCode::Refused.value()
                    || close.error_code == CloseCode::Superseded.value() =>
            {
                Disconnect::Refused(String::from_utf8_lossy(&close.reason).into_owned())
            }
            ConnectionError::ApplicationClosed(close) if close.reason.is_empty() => {
                Disconnect::Lost("closed by the peer".into())
            }
            ConnectionError::ApplicationClosed(close) => Disconnect::Lost(format!(
                "closed by the peer: {}",
                String::from_utf8_lossy(&close.reason)
            )),
            ConnectionError::TransportError(error) => match tls_alert(error.code) {
                Some(alert) => Disconnect::Refused(format!(
                    "the peer's certificate was refused: {} ({alert})",
                    error.reason
                )),
                None => Disconnect::Lost(error.to_string()),
            },
            ConnectionError::ConnectionClosed(close) => match tls_alert(close.error_code) {
                Some(alert) => Disconnect::Refused(format!(
                    "the peer refused this node's certificate: {alert}"
                )),
                None => Disconnect::Lost(close.to_string()),
            },
            ConnectionError::Reset => {
                Disconnect::Lost("connection reset: the peer restarted or dropped the link".into())
            }
            ConnectionError::TimedOut => Disconnect::Lost(SILENCE_REASON.into()),
            ConnectionError::LocallyClosed => Disconnect::Lost("closed by this node".into()),
            ConnectionError::VersionMismatch => {
                Disconnect::Refused("the peer uses an incompatible QUIC version".into())
            }
            ConnectionError::CidsExhausted => {
                Disconnect::Lost("QUIC ran out of connection ids".into())
            }
        }
    }

    pub(crate) fn into_message(self) -> String {
        match self {
            Disconnect::Refused(text) | Disconnect::Lost(text) => text,
            Disconnect::DialBackAccepted => "the peer accepted the dial-back request".into(),
        }
    }
}

/// Describes the TLS alert in a QUIC error code (RFC 9001, section 4.8) in terms of its likely
/// cause.
fn tls_alert(code: quinn::TransportErrorCode) -> Option<String> {
    let alert = u8::try_from(u64::from(code).checked_sub(0x100)?).ok()?;
    Some(match alert {
        42 => "bad certificate".into(),
        45 => "expired certificate; renew it, or correct the clock".into(),
        46 => "certificate not valid for this purpose".into(),
        48 => "certificate signed by an unknown CA".into(),
        51 => {
            "certificate signed by an unknown CA that has the name of the trusted CA but a different key"
                .into()
        }
        116 => "a certificate is required, but none was presented".into(),
        120 => "the remote address is not the cluster port of a Warren node".into(),
        other => format!("TLS alert {other}"),
    })
}
