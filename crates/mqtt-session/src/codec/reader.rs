//! Reads MQTT's data types from the body of a whole packet.

use crate::failure::Failure;

/// The bytes that have not been read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub(super) fn take(&mut self, len: usize) -> Result<&'a [u8], Failure> {
        self.0.split_off(..len).ok_or_else(truncated)
    }

    #[inline]
    pub(super) fn u8(&mut self) -> Result<u8, Failure> {
        self.0.split_off_first().copied().ok_or_else(truncated)
    }

    #[inline]
    pub(super) fn u16(&mut self) -> Result<u16, Failure> {
        Ok(u16::from_be_bytes([self.u8()?, self.u8()?]))
    }

    pub(super) fn u32(&mut self) -> Result<u32, Failure> {
        Ok(u32::from(self.u16()?) << 16 | u32::from(self.u16()?))
    }

    /// Reads a Variable Byte Integer.
    #[inline]
    pub(super) fn variable(&mut self) -> Result<u32, Failure> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.u8()?;
            value |= u32::from(byte & 0x7F) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Failure::malformed("a length has more than four bytes"))
    }

    #[inline]
    pub(super) fn binary(&mut self) -> Result<&'a [u8], Failure> {
        let len = self.u16()?;
        self.take(len.into())
    }

    #[inline]
    pub(super) fn text(&mut self) -> Result<&'a str, Failure> {
        let text = str::from_utf8(self.binary()?).ok();
        text.filter(|text| !text.contains('\0'))
            .ok_or_else(|| Failure::malformed("a string is not UTF-8, or contains NUL"))
    }

    #[inline]
    pub(super) fn packet_id(&mut self) -> Result<u16, Failure> {
        match self.u16()? {
            0 => Err(Failure::protocol_error("a packet identifier must not be 0")),
            id => Ok(id),
        }
    }

    pub(super) fn expect_end(self) -> Result<(), Failure> {
        match self.0 {
            [] => Ok(()),
            _ => Err(Failure::malformed("a packet is longer than its fields")),
        }
    }
}

#[cold]
fn truncated() -> Failure {
    Failure::malformed("a packet is shorter than its fields")
}
