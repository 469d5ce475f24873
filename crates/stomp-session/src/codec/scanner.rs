//! Finds the boundaries of frames in a stream of bytes. The scanner remembers its position, so the
//! cost is linear even if a frame arrives one byte at a time.

use super::{find_raw_value, parse_number};
use crate::error::{Failure, Result};
use memchr::{memchr, memchr2};

/// The sizes of a complete frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Extent {
    pub(crate) head_len: usize,
    /// The length including the final NUL.
    pub(crate) len: usize,
}

/// The progress through one frame.
#[derive(Debug, Default)]
pub(crate) struct Scanner {
    /// The frame's NUL is not before this offset.
    offset: usize,
    /// Known once the empty line has arrived.
    head_len: Option<usize>,
    /// Whether `content-length` has fixed the offset of the NUL.
    is_sized: bool,
}

impl Scanner {
    /// Returns the extent of the frame at the start of `input`, once it is complete. Each call must
    /// pass the previous input, with any further bytes appended.
    pub(crate) fn scan(
        &mut self,
        input: &[u8],
        head_max: usize,
        frame_max: usize,
    ) -> Result<Option<Extent>> {
        let head_max = head_max.min(frame_max);
        if self.head_len.is_none() {
            self.scan_head(&input[..input.len().min(head_max)])?;
        }
        let Some(head_len) = self.head_len else {
            return match input.len() < head_max {
                true => Ok(None),
                false => Err(too_large("A frame's command and headers are", head_max)),
            };
        };
        if !self.is_sized {
            let rest = &input[self.offset..];
            self.offset += memchr(0, rest).unwrap_or(rest.len());
        }
        if self.offset >= frame_max {
            return Err(too_large("A frame is", frame_max));
        }
        let len = self.offset + 1;
        match input.get(self.offset) {
            None => Ok(None),
            Some(0) => Ok(Some(Extent { head_len, len })),
            Some(_) => Err(Failure::new(
                "Bad frame",
                "The body is longer than 'content-length', which counts bytes.\n",
            )),
        }
    }

    /// Returns the length of the head, or 0 while it is incomplete.
    pub(crate) fn head_len(&self) -> usize {
        self.head_len.unwrap_or(0)
    }

    fn scan_head(&mut self, input: &[u8]) -> Result {
        while let Some(found) = memchr2(b'\n', 0, &input[self.offset..]) {
            self.offset += found + 1;
            match input[..self.offset] {
                [.., 0] => {
                    let detail =
                        "An empty line must follow the headers, which cannot contain NUL.\n";
                    return Err(Failure::new("Bad frame", detail));
                }
                [.., b'\n', b'\n'] | [.., b'\n', b'\r', b'\n'] => {
                    return self.begin_body(&input[..self.offset]);
                }
                _ => {}
            }
        }
        self.offset = input.len();
        Ok(())
    }

    fn begin_body(&mut self, head: &[u8]) -> Result {
        self.head_len = Some(head.len());
        if let Some(value) = find_raw_value(head, b"content-length:") {
            let invalid = || Failure::invalid_header("content-length", "a number of bytes");
            let body_len = parse_number(value).ok_or_else(invalid)?;
            (self.offset, self.is_sized) = (head.len().saturating_add(body_len), true);
        }
        Ok(())
    }
}

fn too_large(subject: &str, limit: usize) -> Failure {
    let detail = format!("{subject} limited to {limit} bytes.\n");
    Failure::new("Frame too large", detail)
}

/// Returns the number of heart-beats and surplus NULs that precede the next frame.
pub(crate) fn gap_len(input: &[u8]) -> usize {
    let is_gap = |byte: &&u8| matches!(byte, b'\n' | b'\r' | 0);
    input.iter().take_while(is_gap).count()
}

/// Returns the length of the first heart-beat or frame in the server's output, if it is complete. A
/// frame includes the line feed that follows it.
pub fn output_frame_len(output: &[u8]) -> Option<usize> {
    if output.first() == Some(&b'\n') {
        return Some(1);
    }
    let scanned = Scanner::default().scan(output, usize::MAX, usize::MAX);
    let frame = scanned.ok()??;
    (frame.len < output.len()).then_some(frame.len + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(input: &[u8]) -> std::result::Result<Option<usize>, String> {
        let found = Scanner::default().scan(input, 40, 50);
        found
            .map(|extent| extent.map(|extent| extent.len))
            .map_err(|failure| failure.message.into())
    }

    #[test]
    fn frame_ends_at_the_same_byte_however_it_is_split() {
        for frame in [
            &b"SEND\n\n\0"[..],
            b"SEND\r\na:b\r\n\r\nbody\n\n\0",
            b"SEND\ncontent-length:3\ncontent-length:1\n\n\0\0\0\0",
        ] {
            let mut scanner = Scanner::default();
            for len in 0..frame.len() {
                assert_eq!(scanner.scan(&frame[..len], 99, 99).unwrap(), None);
                assert!(scanner.offset >= len, "bytes would be scanned again");
            }
            let extent = scanner.scan(&[frame, b"NEXT\0"].concat(), 99, 99);
            assert_eq!(extent.unwrap().unwrap().len, frame.len());
        }
    }

    #[test]
    fn limits_are_exact_and_need_no_body() {
        let of_body = |len| [&b"SEND\n\n"[..], &vec![b'x'; len], b"\0"].concat();
        let too_large = Err("Frame too large".to_owned());
        assert_eq!(scan(&of_body(43)), Ok(Some(50)));
        assert_eq!(scan(&of_body(44)), too_large);
        assert_eq!(scan(&[b'x'; 39]), Ok(None));
        assert_eq!(scan(&[b'x'; 40]), too_large);
        assert_eq!(
            scan(b"A\ncontent-length:18446744073709551615\n\n"),
            too_large
        );
    }

    #[test]
    fn malformed_frames_are_refused() {
        for (input, message) in [
            (&b"SEND\na:b\0"[..], "Bad frame"),
            (b"SEND\ncontent-length:1\n\nab\0", "Bad frame"),
            (b"SEND\ncontent-length:-1\n\n\0", "Invalid header"),
        ] {
            assert_eq!(scan(input), Err(message.to_owned()));
        }
    }

    #[test]
    fn output_is_divided_into_frames_and_heart_beats() {
        let frame = b"MESSAGE\ncontent-length:2\n\n\0\n\0\n";
        assert!((0..frame.len()).all(|len| output_frame_len(&frame[..len]).is_none()));
        let output = [&frame[..], b"\n\n"].concat();
        assert_eq!(output_frame_len(&output), Some(frame.len()));
        assert_eq!(output_frame_len(b"\n\n"), Some(1));
    }
}
