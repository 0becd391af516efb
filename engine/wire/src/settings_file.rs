//! The content of the files that users name in options and settings: limited in size, and the same however an editor
//! has saved it. The caller opens the file.

use std::io::{self, ErrorKind, Read};

/// The most bytes of a file with settings, the value of an option, a token or a key.
pub const SETTINGS_BYTES_MAX: usize = 1 << 20;
/// The most bytes of a file in PEM or a list of host keys, which may have thousands of entries.
pub const KEY_LIST_BYTES_MAX: usize = 16 << 20;

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
const UTF16_BOMS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// Reads a file of settings, without a byte order mark, and with LF for each CRLF, or for each CR if it has no LF.
///
/// # Errors
/// That of the file; `FileTooLarge` beyond [`SETTINGS_BYTES_MAX`]; `InvalidData` if it is not UTF-8. None quotes the file.
pub fn read_settings(file: impl Read) -> io::Result<String> {
    String::from_utf8(read(file, SETTINGS_BYTES_MAX)?).map_err(|_| wrong_encoding("it is not text in UTF-8"))
}

/// Like [`read_settings`], for PEM and for host keys. Their comments may have any encoding.
///
/// # Errors
/// That of the file; `FileTooLarge` beyond [`KEY_LIST_BYTES_MAX`]; `InvalidData` for UTF-16.
pub fn read_key_list(file: impl Read) -> io::Result<Vec<u8>> {
    read(file, KEY_LIST_BYTES_MAX)
}

fn read(file: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = zeroize::Zeroizing::new(Vec::new());
    if file.take(bytes_max as u64 + 1).read_to_end(&mut bytes)? > bytes_max {
        let message = format!("it is larger than the limit of {} MiB", bytes_max >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    if UTF16_BOMS.iter().any(|mark| bytes.starts_with(mark)) {
        return Err(wrong_encoding("it is in UTF-16"));
    }
    if !bytes.contains(&b'\n') {
        bytes.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
    }
    let mut text = Vec::with_capacity(bytes.len());
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        // Files that were joined with `cat` have a mark at each seam.
        let line = line.strip_prefix(UTF8_BOM).unwrap_or(line);
        match line.strip_suffix(b"\r\n") {
            Some(content) => text.extend(content.iter().chain(b"\n")),
            None => text.extend(line),
        }
    }
    Ok(text)
}

fn wrong_encoding(cause: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{cause}: save it as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_up_to_their_limit() {
        let of_length = |bytes: usize| io::repeat(b'x').take(bytes as u64);
        assert_eq!(read_settings(of_length(SETTINGS_BYTES_MAX)).unwrap().len(), SETTINGS_BYTES_MAX);
        assert!(read_settings(of_length(SETTINGS_BYTES_MAX + 1)).unwrap_err().to_string().contains("1 MiB"));
        assert!(read_key_list(io::repeat(0)).unwrap_err().to_string().contains("16 MiB"));
    }

    #[test]
    fn the_way_of_saving_changes_nothing_or_is_named() {
        assert_eq!(read_settings("\u{feff}a\r\n\u{feff}b\n".as_bytes()).unwrap(), "a\nb\n");
        assert_eq!([&b"a\rb\r"[..], b"a\rb\n"].map(|file| read_settings(file).unwrap()), ["a\nb\n", "a\rb\n"]);
        assert!(read_key_list(&b"\xff\xfea\0"[..]).unwrap_err().to_string().contains("UTF-16"));
        assert!(read_settings(&b"# \xe9"[..]).unwrap_err().to_string().contains("not text in UTF-8"));
        assert_eq!(read_key_list(&b"# \xe9"[..]).unwrap(), b"# \xe9");
    }
}
