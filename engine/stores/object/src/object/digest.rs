//! Checksums of content that is sent to a store or received from it.
//!
//! A store compares the content that it receives with the checksum in the request, and refuses damaged content. A read
//! compares the content that it receives with the checksum that the store sent. The header and the encoding of the
//! checksum depend on the store.
//!
//! | digest | stores | GB/s of one core |
//! |---|---|---|
//! | CRC32, CRC32C, CRC64/NVME | Amazon S3 and compatible stores; Google (CRC32C), Azure (CRC64/NVME) | 25 to 40 |
//! | CRC64/XZ | Alibaba | 40 |
//! | MD5 | Swift, Azurite; Alibaba for uploads | 0.7 |
//!
//! The cost of a CRC is negligible beside a copy. MD5 costs more than all other work on a byte. Reads therefore compare
//! it only up to [`MD5_READ_BYTES_MAX`], where the request itself costs as much. Uploads always have it, because a
//! server that wants an MD5 has to compute it as well.

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest as Crc};
use md5::{Digest as _, Md5};

/// Largest body of a read whose MD5 is compared.
pub const MD5_READ_BYTES_MAX: u64 = 64 << 10;
/// Bytes after which a computation yields to other tasks.
const CHUNK_BYTES: usize = 1 << 20;

/// Algorithm of a digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// CRC-32 (ISO-HDLC).
    Crc32,
    /// CRC-32C (Castagnoli).
    Crc32c,
    /// CRC-64/NVME.
    Crc64Nvme,
    /// CRC-64/XZ: the polynomial of ECMA-182, reflected.
    Crc64Xz,
    /// MD5.
    Md5,
}

impl Kind {
    /// The name in error messages.
    fn name(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64/NVME",
            Self::Crc64Xz => "CRC64",
            Self::Md5 => "MD5",
        }
    }

    fn len(self) -> usize {
        match self {
            Self::Crc32 | Self::Crc32c => 4,
            Self::Crc64Nvme | Self::Crc64Xz => 8,
            Self::Md5 => 16,
        }
    }

    /// Computes the digest of some content.
    pub async fn of(self, content: &[Bytes]) -> Digest {
        let mut hasher = Hasher::new(self);
        for chunk in content.iter().flat_map(|bytes| bytes.chunks(CHUNK_BYTES)) {
            hasher.update(chunk);
            tokio::task::yield_now().await;
        }
        hasher.finish()
    }
}

/// A digest of some content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    kind: Kind,
    /// The bytes as a big-endian number.
    value: u128,
}

impl Digest {
    /// Parses base64 of the bytes in big-endian order.
    pub fn from_base64(kind: Kind, text: &str) -> Option<Self> {
        let bytes = BASE64.decode(text.trim()).ok().filter(|bytes| bytes.len() == kind.len())?;
        Some(Self { kind, value: bytes.iter().fold(0, |value, byte| value << 8 | u128::from(*byte)) })
    }

    /// Parses base64 of the bytes in little-endian order.
    pub fn from_base64_reversed(kind: Kind, text: &str) -> Option<Self> {
        let digest = Self::from_base64(kind, text)?;
        Some(Self { kind, value: digest.value.swap_bytes() >> (128 - 8 * kind.len()) })
    }

    /// Parses a decimal number.
    pub fn from_decimal(kind: Kind, text: &str) -> Option<Self> {
        let value: u64 = text.trim().parse().ok()?;
        Some(Self { kind, value: value.into() })
    }

    /// Parses hexadecimal digits.
    pub fn from_hex(kind: Kind, text: &str) -> Option<Self> {
        let is_hex = text.len() == 2 * kind.len() && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        Some(Self { kind, value: is_hex.then(|| u128::from_str_radix(text, 16).ok())?? })
    }

    /// Base64 of the bytes in big-endian order.
    pub fn to_base64(self) -> String {
        BASE64.encode(&self.value.to_be_bytes()[16 - self.kind.len()..])
    }

    /// Base64 of the bytes in little-endian order.
    pub fn to_base64_reversed(self) -> String {
        BASE64.encode(&self.value.to_le_bytes()[..self.kind.len()])
    }

    /// Hexadecimal digits.
    pub fn to_hex(self) -> String {
        format!("{:0width$x}", self.value, width = 2 * self.kind.len())
    }

    /// A decimal number.
    pub fn to_decimal(self) -> String {
        self.value.to_string()
    }

    /// Whether both digests have the same algorithm, so that different values prove different content.
    pub(super) fn is_comparable(self, other: Self) -> bool {
        self.kind == other.kind
    }

    /// Starts verifying the next `len` bytes against this digest. Returns `None` if that would cost too much, which is
    /// the case for the MD5 of a long body.
    pub(super) fn check(self, len: u64) -> Option<DigestCheck> {
        let is_cheap = self.kind != Kind::Md5 || len <= MD5_READ_BYTES_MAX;
        is_cheap.then(|| DigestCheck { expected: self, hasher: Hasher::new(self.kind) })
    }
}

/// A digest that is being computed.
enum Hasher {
    Crc(Kind, Box<Crc>),
    Md5(Md5),
}

impl Hasher {
    fn new(kind: Kind) -> Self {
        let algorithm = match kind {
            Kind::Crc32 => CrcAlgorithm::Crc32IsoHdlc,
            Kind::Crc32c => CrcAlgorithm::Crc32Iscsi,
            Kind::Crc64Nvme => CrcAlgorithm::Crc64Nvme,
            Kind::Crc64Xz => CrcAlgorithm::Crc64Xz,
            Kind::Md5 => return Self::Md5(Md5::new()),
        };
        Self::Crc(kind, Box::new(Crc::new(algorithm)))
    }

    fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Crc(_, crc) => crc.update(bytes),
            Self::Md5(md5) => md5.update(bytes),
        }
    }

    fn finish(self) -> Digest {
        match self {
            Self::Crc(kind, crc) => Digest { kind, value: crc.finalize().into() },
            Self::Md5(md5) => Digest { kind: Kind::Md5, value: u128::from_be_bytes(md5.finalize().into()) },
        }
    }
}

/// Compares received bytes with an expected digest.
pub(super) struct DigestCheck {
    expected: Digest,
    hasher: Hasher,
}

impl DigestCheck {
    /// Adds the next bytes.
    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
    }

    /// Compares the digests. The error is the name of the digest that differs.
    pub(super) fn finish(self) -> Result<(), &'static str> {
        if self.hasher.finish() == self.expected { Ok(()) } else { Err(self.expected.kind.name()) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KINDS: [Kind; 5] = [Kind::Crc32, Kind::Crc32c, Kind::Crc64Nvme, Kind::Crc64Xz, Kind::Md5];

    /// The check values of the catalogue of parametrised CRC algorithms, and the MD5 (RFC 1321) of the same text.
    #[tokio::test]
    async fn computes_standard_check_values() {
        let content = [Bytes::from_static(b"1234"), Bytes::from_static(b"56789")];
        let expected = [
            (Kind::Crc32, "cbf43926"),
            (Kind::Crc32c, "e3069283"),
            (Kind::Crc64Nvme, "ae8b14860a799888"),
            (Kind::Crc64Xz, "995dc9bbdf1939fa"),
            (Kind::Md5, "25f9e794323b453885f5181f1b624d0b"),
        ];
        for (kind, hex) in expected {
            assert_eq!(kind.of(&content).await.to_hex(), hex, "{kind:?}");
        }
        assert_eq!(Kind::Crc32c.of(&content).await.to_base64(), "4waSgw==");
        assert_eq!(Kind::Crc64Nvme.of(&content).await.to_base64_reversed(), "iJh5CoYUi64=");
        assert_eq!(Kind::Md5.of(&[]).await.to_hex(), "d41d8cd98f00b204e9800998ecf8427e");
    }

    #[test]
    fn refuses_malformed_digests() {
        // The first three are Amazon's checksum of a multipart object, a checksum of the wrong length, and an empty
        // one.
        for text in ["4waSgw==-3", "iJh5CoYUi64=", "", "4waSgw", "!"] {
            assert_eq!(Digest::from_base64(Kind::Crc32c, text), None, "{text}");
        }
        for text in
            ["25f9e794323b453885f5181f1b624d0b-2", "25f9e794323b453885f5181f1b624d", "+5f9e794323b453885f5181f1b624d0b"]
        {
            assert_eq!(Digest::from_hex(Kind::Md5, text), None, "{text}");
        }
        for text in ["-1", "18446744073709551616", "x", ""] {
            assert_eq!(Digest::from_decimal(Kind::Crc64Xz, text), None, "{text}");
        }
    }

    #[test]
    fn compares_md5_only_of_small_bodies() {
        let digest = |kind| Digest { kind, value: 0 };
        assert!(digest(Kind::Md5).check(MD5_READ_BYTES_MAX).is_some());
        assert!(digest(Kind::Md5).check(MD5_READ_BYTES_MAX + 1).is_none());
        assert!(digest(Kind::Crc32c).check(u64::MAX).is_some());
    }

    proptest! {
        /// The bytes may arrive in any two pieces. One flipped bit is detected.
        #[test]
        fn detects_one_flipped_bit(
            mut content in prop::collection::vec(any::<u8>(), 1..300),
            cut in any::<prop::sample::Index>(),
            bit in any::<prop::sample::Index>(),
        ) {
            for kind in KINDS {
                let mut hasher = Hasher::new(kind);
                hasher.update(&content);
                let expected = hasher.finish();
                for spelled in [
                    Digest::from_base64(kind, &expected.to_base64()),
                    Digest::from_base64_reversed(kind, &expected.to_base64_reversed()),
                    Digest::from_hex(kind, &expected.to_hex()),
                ] {
                    prop_assert_eq!(spelled, Some(expected));
                }
                let holds = |content: &[u8]| {
                    let mut check = expected.check(content.len() as u64).expect("it is small");
                    let (head, tail) = content.split_at(cut.index(content.len()));
                    check.update(head);
                    check.update(tail);
                    check.finish()
                };
                prop_assert_eq!(holds(&content), Ok(()));
                let at = bit.index(8 * content.len());
                content[at / 8] ^= 1 << (at % 8);
                prop_assert_eq!(holds(&content), Err(kind.name()));
                content[at / 8] ^= 1 << (at % 8);
            }
        }
    }
}
