use crate::peer::{Frame, Peer, declare_publisher};
use std::io::Write;
use warren_stream_protocol::{SubBatch, SubBatchError, UNCOMPRESSED_MAX};
use warren_test_support::Rng;

const TWO_MESSAGES: &[u8] = b"\0\0\0\x05first\0\0\0\x06second";

pub fn compress(compression: u8, data: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    match compression {
        0 => out.extend_from_slice(data),
        1 => flate2::write::GzEncoder::new(&mut out, flate2::Compression::fast())
            .write_all(data)
            .unwrap(),
        2 => snap::write::FrameEncoder::new(&mut out)
            .write_all(data)
            .unwrap(),
        3 => {
            let info = lz4_flex::frame::FrameInfo::new().content_checksum(true);
            let encoder = lz4_flex::frame::FrameEncoder::with_frame_info(info, &mut out);
            encoder.auto_finish().write_all(data).unwrap();
        }
        _ => {
            ruzstd::encoding::compress(data, &mut out, ruzstd::encoding::CompressionLevel::Fastest)
        }
    }
    out
}

pub fn header(compression: u8, records: u16, size: usize) -> SubBatch {
    SubBatch {
        compression,
        records,
        uncompressed_bytes: size as u32,
    }
}

#[test]
fn every_compression_unpacks_to_the_declared_messages() {
    for compression in 0..=4 {
        let data = compress(compression, TWO_MESSAGES);
        let unpack = |records| header(compression, records, TWO_MESSAGES.len()).unpack(&data);
        assert!(unpack(2).unwrap().messages().eq([&b"first"[..], b"second"]));
        for records in [0, 1, 3] {
            assert!(matches!(unpack(records), Err(SubBatchError::CountMismatch)));
        }
    }
    assert!(matches!(
        header(5, 1, 4).unpack(&[0; 4]),
        Err(SubBatchError::UnknownCompression(5))
    ));
}

#[test]
fn bad_checksum_is_detected() {
    for (compression, checksum_from_end) in [(1, 6), (2, 1), (3, 1), (4, 1)] {
        let mut data = compress(compression, TWO_MESSAGES);
        let position = data.len() - checksum_from_end;
        data[position] ^= 1;
        let result = header(compression, 2, TWO_MESSAGES.len()).unpack(&data);
        assert!(
            matches!(result, Err(SubBatchError::Corrupt(_))),
            "{compression}: {result:?}"
        );
    }
}

#[test]
fn compression_bomb_is_refused() {
    let message = Frame(Vec::new()).bytes(&vec![0; 300_000]).0;
    for compression in 1..=4 {
        let data = compress(compression, &message);
        assert!(header(compression, 1, message.len()).unpack(&data).is_ok());
        assert!(header(compression, 1, 100).unpack(&data).is_err());
        let declared = header(compression, 1, UNCOMPRESSED_MAX + 1).unpack(&data);
        assert!(matches!(declared, Err(SubBatchError::TooLarge)));
    }
}

/// The format limits a block to 128 KiB of output. A decoder that does not check this could be made
/// to allocate gigabytes before the declared size is compared.
#[test]
fn zstd_block_beyond_the_format_limit_is_not_decoded() {
    // No literals, and sequences of one code each that repeat earlier output.
    let frame = |sequences: u8| {
        let mut block = vec![0, sequences, 0x54, 0, 0, 52];
        block.extend([0, 0].repeat(sequences.into()));
        block.push(1);
        let size = 4 + 4 + 65_539 * u32::from(sequences);
        // A 128 MiB window, and a raw block that starts one message.
        let mut data = vec![0x28, 0xb5, 0x2f, 0xfd, 0, 0x88, 0x40, 0, 0];
        data.extend((size - 4).to_be_bytes().into_iter().chain([0; 4]));
        data.extend(&((block.len() as u32) << 3 | 5).to_le_bytes()[..3]);
        data.extend(block);
        header(4, 1, size as usize).unpack(&data).map(drop)
    };
    assert!(frame(1).is_ok());
    assert!(matches!(frame(100), Err(SubBatchError::Corrupt(_))));
}

#[test]
fn mutated_data_never_unpacks_to_another_count() {
    let (mut rng, mut refused) = (Rng::new(1), 0);
    let messages = TWO_MESSAGES.repeat(40);
    for compression in 1..=4 {
        let original = compress(compression, &messages);
        for _ in 0..300 {
            let mut data = original.clone();
            data[rng.below_usize(original.len())] = rng.byte();
            match header(compression, 80, messages.len()).unpack(&data) {
                Ok(unpacked) => assert_eq!(unpacked.messages().count(), 80),
                Err(_) => refused += 1,
            }
        }
    }
    assert!(refused > 900, "{refused}");
}

#[test]
fn invalid_batch_gets_a_publish_error_and_is_not_stored() {
    let mut peer = Peer::open();
    peer.send(&declare_publisher(1, ""));
    let publish = |records, data: &[u8]| {
        let entry = Frame::new(2).u8(1).u32(1).u64(9).u8(0x90).u16(records);
        entry.u32(data.len() as u32).bytes(&compress(1, data))
    };
    let oversized = Frame(Vec::new()).bytes(&[0; 2001]).0;
    for frame in [publish(3, TWO_MESSAGES), publish(1, &oversized)] {
        assert_eq!(
            peer.send(&frame),
            [Frame::new(4).u8(1).u32(1).u64(9).u16(17)]
        );
        assert_eq!(peer.calls(), []);
    }
    assert_eq!(
        (peer.send(&publish(2, TWO_MESSAGES)), peer.calls().len()),
        (vec![], 1)
    );
}
