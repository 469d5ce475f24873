//! The `bare-messages` invariant: from one AMQP 1.0 client to another, the bare message and the
//! footer keep their bytes. It holds under all faults.

use crate::message::MessageId;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use warren_amqp10::{SectionKind, Value};

/// The digests of the messages that were sent over AMQP 1.0.
#[derive(Debug, Default)]
pub(crate) struct BareMessages {
    digests: BTreeMap<MessageId, u64>,
    compared: u64,
}

impl BareMessages {
    pub(crate) const NAME: &str = "bare-messages";

    pub(crate) fn sent(&mut self, id: MessageId, payload: &[u8]) {
        self.digests.insert(id, digest(payload));
    }

    /// Checks the `payload` of a delivery, whose data sections hold `body`.
    pub(crate) fn check(&mut self, body: &[u8], payload: &[u8]) -> Result<(), String> {
        let id = MessageId::from_body(body).ok_or("a body that no client published")?;
        let Some(&sent) = self.digests.get(&id) else {
            return Ok(());
        };
        self.compared += 1;
        if sent != digest(payload) {
            return Err(format!("{id} with a changed bare message or footer"));
        }
        Ok(())
    }

    pub(crate) fn compared(&self) -> u64 {
        self.compared
    }
}

/// Hashes the sections after the header and the annotations.
fn digest(mut payload: &[u8]) -> u64 {
    let mutable =
        [SectionKind::Header, SectionKind::MessageAnnotations].map(SectionKind::descriptor);
    while let Ok((Value::Described(section), rest)) = Value::decode(payload)
        && mutable.contains(&section.descriptor())
    {
        payload = rest;
    }
    let mut hasher = DefaultHasher::new();
    hasher.write(payload);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_may_change_but_the_encoding_of_properties_may_not() {
        let (mut messages, id) = (
            BareMessages::default(),
            MessageId {
                publisher: 1,
                number: 1,
            },
        );
        messages.sent(id, b"\x00\x53\x73\x45");
        assert!(
            messages
                .check(&id.body(), b"\x00\x53\x70\x45\x00\x53\x73\x45")
                .is_ok()
        );
        assert!(
            messages
                .check(&id.body(), b"\x00\x53\x73\xc0\x01\x00")
                .is_err()
        );
    }
}
