//! Helpers shared by the fuzz targets: seed files, input splitting and checksum repair.

#![allow(dead_code, reason = "each target uses only some of the helpers")]

use std::path::Path;
use std::{env, fs, iter};

/// Writes the initial fuzz inputs to the corpus directory named by `DOHLE_FUZZ_CORPUS`, if that variable is set.
pub fn write_seeds(seeds: fn() -> Vec<Vec<u8>>) {
    let Some(corpus) = env::var_os("DOHLE_FUZZ_CORPUS") else { return };
    for (index, seed) in seeds().iter().enumerate() {
        fs::write(Path::new(&corpus).join(format!("seed-{index}")), seed).unwrap();
    }
}

/// Reads the files with this extension in a directory below `tests/`, in the order of their names.
pub fn read_fixtures(directory: &str, extension: &str) -> Vec<Vec<u8>> {
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(directory)).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    assert!(!paths.is_empty(), "tests/{directory} has no .{extension} files");
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Splits a fuzz input at each separator. Length prefixes would break when the fuzzer inserts or deletes bytes.
pub fn split(input: &[u8], separator: [u8; 4]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(input);
    iter::from_fn(move || {
        let bytes = rest?;
        // Compare one byte first, because libFuzzer's tracing of a full comparison at every position is too slow.
        let end = (0..bytes.len()).find(|&at| bytes[at] == separator[0] && bytes[at..].starts_with(&separator));
        rest = end.map(|end| &bytes[end + separator.len()..]);
        Some(&bytes[..end.unwrap_or(bytes.len())])
    })
}

const FIELD_SEPARATOR: [u8; 4] = *b"#FLD";

/// Returns the first fields of a fuzz input. Missing fields are empty.
pub fn fields<const N: usize>(input: &[u8]) -> [&[u8]; N] {
    let mut fields = split(input, FIELD_SEPARATOR);
    std::array::from_fn(|_| fields.next().unwrap_or_default())
}

/// Builds a fuzz input from the byte that selects a check, and the fields for that check.
pub fn join_fields(selector: u8, fields: &[&[u8]]) -> Vec<u8> {
    [vec![selector], fields.join(&FIELD_SEPARATOR[..])].concat()
}

/// Computes the CRC-32C of the bytes after the four-byte checksum field at `position`, and stores it in that field.
pub fn repair_crc(bytes: &mut [u8], position: usize) {
    if let Some((field, rest)) = bytes.get_mut(position..).and_then(<[u8]>::split_first_chunk_mut) {
        *field = crc32c::crc32c(rest).to_be_bytes();
    }
}

/// The position of the checksum in a record batch.
pub const BATCH_CRC_POSITION: usize = 17;
