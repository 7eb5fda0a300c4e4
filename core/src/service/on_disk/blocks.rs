//! The bytes of a [streamed image](super::pipe) on the network. They are never stored. Numbers are little-endian.
//!
//! | bytes | field of a block |
//! |---:|---|
//! | 4 | length of the content. It is 0 in the last block, which says that the export has succeeded |
//! | 4 | length of the sent bytes: the same, or less if they are an LZ4 block |
//! | 4 | CRC-32C of the content of all blocks so far |
//! | … | the sent bytes |

use std::io::{self, Read};

use bytes::{Buf, BufMut, Bytes};
use crc32c::crc32c_append;

use super::notes::damaged;

/// The most content in a block. In the simulator, even a small store needs several.
pub(super) const BLOCK_BYTES: usize = if cfg!(madsim) { 2 << 10 } else { 256 << 10 };
const HEADER_BYTES: usize = 12;

/// After a block that has hardly shrunk, so many are sent without an attempt.
const PLAIN_BLOCKS: u32 = 15;

#[derive(Default)]
pub(super) struct Encoder {
    checksum: u32,
    plain_blocks: u32,
}

impl Encoder {
    pub(super) fn block(&mut self, content: &[u8]) -> Bytes {
        self.checksum = crc32c_append(self.checksum, content);
        let compressed = self.compress(content);
        let sent = compressed.as_deref().unwrap_or(content);
        let mut block = Vec::with_capacity(HEADER_BYTES + sent.len());
        block.put_u32_le(content.len() as u32);
        block.put_u32_le(sent.len() as u32);
        block.put_u32_le(self.checksum);
        block.extend_from_slice(sent);
        block.into()
    }

    fn compress(&mut self, content: &[u8]) -> Option<Vec<u8>> {
        if self.plain_blocks > 0 {
            self.plain_blocks -= 1;
            return None;
        }
        let compressed = lz4_flex::block::compress(content);
        if compressed.len() < content.len() / 8 * 7 {
            return Some(compressed);
        }
        self.plain_blocks = PLAIN_BLOCKS;
        None
    }
}

/// Gives out only verified content, and ends only at the last block.
pub(super) struct Decoder<R> {
    blocks: R,
    checksum: u32,
    compressed: Vec<u8>,
    content: Vec<u8>,
    /// So many bytes at the end of `content` are verified, and not read yet.
    unread: usize,
    has_ended: bool,
}

impl<R: Read> Decoder<R> {
    pub(super) fn new(blocks: R) -> Self {
        Decoder {
            blocks,
            checksum: 0,
            compressed: Vec::new(),
            content: Vec::new(),
            unread: 0,
            has_ended: false,
        }
    }

    fn read_block(&mut self) -> io::Result<()> {
        let mut header = [0; HEADER_BYTES];
        self.blocks.read_exact(&mut header)?;
        let mut header = &header[..];
        let content_bytes = header.get_u32_le() as usize;
        let sent_bytes = header.get_u32_le() as usize;
        if content_bytes > BLOCK_BYTES || sent_bytes > content_bytes {
            return Err(damaged("a block of the image has an invalid length"));
        }
        self.content.resize(content_bytes, 0);
        if sent_bytes == content_bytes {
            self.blocks.read_exact(&mut self.content)?;
        } else {
            self.compressed.resize(sent_bytes, 0);
            self.blocks.read_exact(&mut self.compressed)?;
            if lz4_flex::block::decompress_into(&self.compressed, &mut self.content).ok()
                != Some(content_bytes)
            {
                return Err(damaged("a block of the image cannot be decompressed"));
            }
        }
        self.checksum = crc32c_append(self.checksum, &self.content);
        if header.get_u32_le() != self.checksum {
            return Err(damaged("a block of the image does not match its checksum"));
        }
        self.unread = content_bytes;
        self.has_ended = content_bytes == 0;
        Ok(())
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.unread == 0 && !self.has_ended {
            self.read_block()?;
        }
        (&self.content[self.content.len() - self.unread..]).read(bytes).inspect(|read| self.unread -= read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cut_flip_or_lost_block_gives_other_content() {
        let parts: [&[u8]; 4] = [&[7; 500], b"this does not shrink", &[8; 40], &[]];
        let mut encoder = Encoder::default();
        let blocks = parts.map(|part| encoder.block(part));
        assert!(blocks[0].len() < 50);
        let decode = |stream: &[u8]| {
            let mut content = Vec::new();
            Decoder::new(stream).read_to_end(&mut content).ok().map(|_| content)
        };
        let stream = blocks.concat();
        assert_eq!(decode(&stream), Some(parts.concat()));

        for length in 0..stream.len() {
            assert_eq!(decode(&stream[..length]), None, "cut at {length}");
        }
        for bit in 0..stream.len() * 8 {
            let mut flipped = stream.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&flipped).is_none_or(|content| content == parts.concat()), "bit {bit}");
        }
        for lost in 0..blocks.len() {
            assert_eq!(decode(&[&blocks[..lost], &blocks[lost + 1..]].concat().concat()), None);
        }
    }
}
