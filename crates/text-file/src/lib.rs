//! Reads the text files that people write: configurations, tokens, certificates, files to import.
//!
//! Every reader bounds the size and removes a byte-order mark. [`read`] returns a file's text; [`read_pem`] and
//! [`read_token`] read credentials. [`hba::fields`] splits a line of `pg_hba.conf` into lists of [`hba::HbaToken`].

pub mod hba;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The largest file that is read, unless the caller names another limit.
pub const BYTES_MAX: u64 = 1 << 20;

/// Reads a file of at most [`BYTES_MAX`] bytes.
pub fn read(path: &Path) -> io::Result<String> {
    read_at_most(path, BYTES_MAX)
}

/// Reads a file in UTF-8, or in UTF-16 with a byte-order mark, and removes the mark. Fails if the file
/// exceeds `bytes_max` or has another encoding.
pub fn read_at_most(path: &Path, bytes_max: u64) -> io::Result<String> {
    String::from_utf8(read_bytes(path, bytes_max)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        invalid(format!("line {} is not valid UTF-8", valid.split(|byte| *byte == b'\n').count()))
    })
}

/// Like [`read_at_most`], but accepts invalid UTF-8, for formats that allow other encodings in comments.
pub fn read_bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        let limit = match bytes_max >> 20 {
            0 => format!("{bytes_max} B"),
            megabytes => format!("{megabytes} MB"),
        };
        return Err(invalid(format!("the file is larger than {limit}")));
    }
    match bytes.as_slice() {
        [0xEF, 0xBB, 0xBF, text @ ..] => Ok(text.to_vec()),
        [0xFF, 0xFE, text @ ..] => from_utf16(text, u16::from_le_bytes),
        [0xFE, 0xFF, text @ ..] => from_utf16(text, u16::from_be_bytes),
        _ => Ok(bytes),
    }
}

/// Reads certificates or a key in PEM. The limit leaves room for a bundle of all public CAs.
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    read_bytes(path, 4 * BYTES_MAX)
}

/// Reads a file that must hold only one token. Blank lines and lines that begin with `#` are ignored.
pub fn read_token(path: &Path) -> io::Result<String> {
    let text = read(path)?;
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    // A token may itself begin with '#'.
    let is_alone = lines.clone().count() == 1;
    let mut tokens = lines.by_ref().filter(|line| is_alone || !line.starts_with('#'));
    match (tokens.next().unwrap_or_default(), tokens.next()) {
        (token, None) if !token.contains(char::is_control) => Ok(token.to_string()),
        _ => Err(invalid("it must contain one token on one line".into())),
    }
}

/// Describes an error in TOML `text` by its line and key, without the value, which may be a secret.
#[must_use]
pub fn toml_error(text: &str, error: &toml::de::Error) -> String {
    let message = without_values(error.message().trim()).replace('\n', " ");
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else { return message };
    let line = before.split('\n').count();
    let assignment = before.rsplit('\n').next().and_then(|line| line.split_once('='));
    match assignment.map(|(key, _)| key.trim()).filter(|key| !key.contains(['"', '\'', ' '])) {
        Some(key) => format!("line {line}: {key}: {message}"),
        None => format!("line {line}: {message}"),
    }
}

/// Describes an error in a TOML table that was built in memory, by its key.
#[must_use]
pub fn table_error(error: &toml::de::Error) -> String {
    let whole = error.to_string();
    let key = whole.strip_prefix(error.message()).unwrap_or_default();
    format!("{} {}", without_values(error.message().trim()), key.trim()).trim().replace('\n', " ")
}

/// Removes the quoted input value from a serde error message, and replaces the names of Rust's types.
#[must_use]
pub fn without_values(message: &str) -> String {
    match message.rsplit_once(", expected ") {
        Some((found, expected)) if found.starts_with("invalid ") => {
            // JSON errors end with their position.
            let (kind, position) = expected.split_at(expected.find(" at line ").unwrap_or(expected.len()));
            format!("expected {}{position}", plain_name(kind))
        }
        // The parser takes `yes` for a string without quotes, although the key may need a Boolean value.
        _ if message.starts_with("string values must be quoted") => {
            "expected true, false, a number or a quoted string".to_string()
        }
        _ if message.contains("did not match any variant of untagged enum") => {
            "the value has none of the accepted forms".to_string()
        }
        _ => message.to_string(),
    }
}

fn plain_name(kind: &str) -> &str {
    match kind {
        "u8" => "a whole number from 0 to 255",
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" | "usize" => "a whole number that is not negative",
        "i8" | "i16" | "i32" | "i64" | "isize" => "a whole number",
        "f32" | "f64" => "a number",
        "a boolean" => "true or false",
        "a sequence" => "a list",
        "string only" => "a string",
        "path string" => "a path",
        "a map" => "a set of keys and values",
        _ if kind.starts_with("a nonzero ") => "a whole number above 0",
        _ if kind.starts_with("struct ") => "a set of keys and values",
        _ if kind.contains("enum ") || kind.starts_with("variant ") => "one of the documented names",
        _ => kind,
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
    fn errors_do_not_quote_values() {
        #[derive(Debug, serde::Deserialize)]
        struct Hooks {
            #[serde(rename = "command")]
            _command: Vec<String>,
        }
        for text in ["\ncommand = 'put --key hunter2'", "\ncommand = [hunter2]", "\ncommand = \"hunter2"] {
            let said = toml_error(text, &toml::from_str::<Hooks>(text).unwrap_err());
            assert!(said.starts_with("line 2: command: ") && !said.contains("hunter2"), "{said}");
        }
    }

    #[test]
    fn errors_name_no_rust_type() {
        #[derive(Debug, Default, serde::Deserialize)]
        #[serde(default)]
        struct Settings {
            _port: u16,
            _wait: f64,
            _tls: bool,
            _inner: Option<Box<Settings>>,
        }
        for (text, expected) in [
            ("_port = 70000", "a whole number from 0 to 65535"),
            ("_wait = '5min'", "a number"),
            ("_tls = 'yes'", "true or false"),
            ("_tls = yes", "true, false, a number or a quoted string"),
            ("_inner = 1", "a set of keys and values"),
        ] {
            let said = toml_error(text, &toml::from_str::<Settings>(text).unwrap_err());
            assert!(said.ends_with(&format!(": expected {expected}")), "{said}");
        }
        let error = toml::toml! { _wait = "hunter2" }.try_into::<Settings>().unwrap_err();
        assert_eq!(table_error(&error), "expected a number in `_wait`");
    }

    #[test]
    fn a_token_file_holds_one_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let cases =
            [("\u{feff}ab\r\n", Some("ab")), ("# db1\nab\n", Some("ab")), ("#a", Some("#a")), ("a\nb", None)];
        for (text, token) in cases {
            std::fs::write(file.path(), text).unwrap();
            assert_eq!(read_token(file.path()).ok().as_deref(), token);
        }
    }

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
