//! Exchanges native parts with a shovel or federation link; see [`native_framing`].

use crate::connection::SessionCore;
use crate::header_fit::fit_properties;
use warren_amqp091::{BasicDeliver, CLASS_BASIC, Method, write_body, write_content_header};
use warren_model::message::Message;
use warren_model::native_framing;

impl SessionCore {
    /// Returns the properties of a publish, and the length of the native part that ends its body.
    #[inline]
    pub(crate) fn unframe<'a>(&self, properties: &'a [u8]) -> (&'a [u8], usize) {
        match self.carries_native {
            true => native_framing::unframe(properties),
            false => (properties, 0),
        }
    }
}

#[cold]
pub(crate) fn write_native_delivery(
    out: &mut Vec<u8>,
    (channel, frame_max): (u16, u32),
    method: BasicDeliver<'_>,
    message: &Message<'_>,
) {
    let (body, native) = (message.body, message.native.as_bytes());
    let room = frame_max.saturating_sub(native_framing::PREFIX_BYTES);
    let properties = fit_properties(message.properties, room);
    let properties = native_framing::frame(&properties, native.len());
    Method::from(method).write(channel, out);
    write_content_header(
        out,
        channel,
        CLASS_BASIC,
        &properties,
        body.len() + native.len(),
    );
    write_body(out, channel, frame_max, body);
    write_body(out, channel, frame_max, native);
}
