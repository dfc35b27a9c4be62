//! Reads the text files that people write: configurations, tokens, files to import.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The largest file that is read, unless the caller names another limit.
pub const BYTES_MAX: u64 = 1 << 20;

/// Reads a file of at most [`BYTES_MAX`] bytes.
///
/// # Errors
/// As [`read_at_most`].
pub fn read(path: &Path) -> io::Result<String> {
    read_at_most(path, BYTES_MAX)
}

/// Reads a file in UTF-8, or in UTF-16 with a byte-order mark. The mark is removed.
///
/// # Errors
/// The file cannot be read, is larger than `bytes_max`, or is in another encoding.
pub fn read_at_most(path: &Path, bytes_max: u64) -> io::Result<String> {
    String::from_utf8(read_bytes(path, bytes_max)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        invalid(format!("line {} is not valid UTF-8", valid.split(|byte| *byte == b'\n').count()))
    })
}

/// As [`read_at_most`], for formats that allow other encodings in comments.
///
/// # Errors
/// The file cannot be read, is larger than `bytes_max`, or is invalid UTF-16.
pub fn read_bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(invalid(format!("the file is larger than {}", crate::units::bytes(bytes_max))));
    }
    match bytes.as_slice() {
        [0xEF, 0xBB, 0xBF, text @ ..] => Ok(text.to_vec()),
        [0xFF, 0xFE, text @ ..] => from_utf16(text, u16::from_le_bytes),
        [0xFE, 0xFF, text @ ..] => from_utf16(text, u16::from_be_bytes),
        _ => Ok(bytes),
    }
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<Vec<u8>> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    let text = text.ok().filter(|_| rest.is_empty());
    text.map(String::into_bytes).ok_or_else(|| invalid("the file is not valid UTF-16".into()))
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_are_removed_and_bad_files_are_explained() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let cases: [(&[u8], Result<&str, &str>); 7] = [
            (b"a\n", Ok("a\n")),
            (b"\xEF\xBB\xBFa", Ok("a")),
            (b"\xFF\xFEa\0\xE9\0", Ok("a\u{e9}")),
            (b"\xFE\xFF\0a", Ok("a")),
            (b"\xFF\xFEa", Err("the file is not valid UTF-16")),
            (b"a\n\xE9", Err("line 2 is not valid UTF-8")),
            (b"123456789", Err("the file is larger than 8 B")),
        ];
        for (bytes, expected) in cases {
            std::fs::write(file.path(), bytes).unwrap();
            let read = read_at_most(file.path(), 8).map_err(|error| error.to_string());
            assert_eq!(read.as_deref().map_err(String::as_str), expected);
        }
        assert!(read(Path::new("/dev/zero")).is_err());
    }
}
