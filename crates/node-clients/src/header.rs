//! Recognizes the version of AMQP from the first eight bytes that a client sends.

/// The headers of AMQP 1.0: without a security layer, with TLS, and with SASL.
const AMQP_1_0: [&[u8]; 3] = [b"AMQP\0\x01\0\0", b"AMQP\x02\x01\0\0", b"AMQP\x03\x01\0\0"];

/// The start of a connection's input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProtocolHeader {
    /// More bytes are needed to decide.
    Incomplete,
    Amqp10,
    /// Any other input, which the AMQP 0-9-1 session accepts or refuses.
    Other,
}

impl ProtocolHeader {
    pub(super) fn of(input: &[u8]) -> Self {
        if AMQP_1_0.iter().any(|header| input.starts_with(header)) {
            Self::Amqp10
        } else if AMQP_1_0.iter().any(|header| header.starts_with(input)) {
            Self::Incomplete
        } else {
            Self::Other
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ProtocolHeader::{self, Amqp10, Incomplete, Other};

    #[test]
    fn header_is_decided_as_early_as_possible() {
        let input = b"AMQP\x03\x01\0\0frame";
        for len in 0..input.len() {
            let expected = if len < 8 { Incomplete } else { Amqp10 };
            assert_eq!(ProtocolHeader::of(&input[..len]), expected);
        }
        for input in [&b"G"[..], b"AMQP\0\0", b"AMQP\x01", b"AMQP\x03\x01\0\x01"] {
            assert_eq!(ProtocolHeader::of(input), Other);
        }
    }
}
