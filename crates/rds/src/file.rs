//! Reads the password and certificate files that an operator provides.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// RDS's global certificate bundle is about 200 kB.
const BYTES_MAX: u64 = 4 << 20;

/// The file's contents without a UTF-8 byte-order mark.
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(io::Error::other("the file is larger than 4 MB"));
    }
    Ok(bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(&bytes).to_vec())
}
