//! Reads a text file that a user has named, which may be a pipe or have no end.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Reads a UTF-8 file of at most `max_bytes`. Unlike the `Disk` trait, this also works for `/dev/stdin`.
pub(crate) fn read_text_file(path: &Path, max_bytes: usize) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(max_bytes as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > max_bytes {
        return Err(io::Error::other(format!("the file has more than {max_bytes} bytes")));
    }
    String::from_utf8(bytes).map_err(|_| io::Error::other("the file is not valid UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        let error = read_text_file(Path::new("/dev/zero"), 10).unwrap_err();
        assert_eq!(error.to_string(), "the file has more than 10 bytes");
    }
}
