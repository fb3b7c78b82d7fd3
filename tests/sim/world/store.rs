//! The metadata store of a simulated machine: in-memory maps, rebuilt from a journal on the simulated disk.
//!
//! The store relies only on the disk's guarantees, so a crash causes the same torn writes as on any other file. The
//! journal is one file of records: `length u32 · checksum u64 · changes`. Replay stops at the first invalid record and
//! truncates the file there.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, IoSlice};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{Arc, Mutex};

use dohle::base::disk::{Disk, File, OpenMode};
use dohle::base::store::{KeyValue, Store, StoreBatch, StoreChange, StoreFactory, Table};

const RECORD_HEADER_BYTES: usize = 4 + 8;

pub struct JournalStores {
    pub disk: Arc<dyn Disk>,
}

impl StoreFactory for JournalStores {
    fn open(&self, dir: &Path) -> io::Result<Arc<dyn Store>> {
        self.disk.create_dir(dir)?;
        let file = self.disk.open(&dir.join("journal"), OpenMode::Create)?;
        for ancestor in dir.ancestors() {
            self.disk.sync_dir(ancestor)?;
        }
        let mut bytes = vec![0; file.len()? as usize];
        file.read_at(&mut bytes, 0)?;
        let mut content = Content { tables: BTreeMap::new(), end: 0 };
        while let Some((changes, length)) = decode_record(&bytes[content.end as usize..]) {
            changes.into_iter().for_each(|change| content.apply(change));
            content.end += length as u64;
        }
        file.set_len(content.end)?;
        file.sync_data()?;
        Ok(Arc::new(Journal { file, content: Mutex::new(content) }))
    }
}

struct Journal {
    file: Arc<dyn File>,
    content: Mutex<Content>,
}

struct Content {
    tables: BTreeMap<Table, BTreeMap<Vec<u8>, Vec<u8>>>,
    end: u64,
}

impl Content {
    fn apply(&mut self, change: StoreChange) {
        match change {
            StoreChange::Put { table, key, value } => {
                self.tables.entry(table).or_default().insert(key, value);
            }
            StoreChange::Delete { table, key } => {
                self.tables.entry(table).or_default().remove(&key);
            }
            StoreChange::DeleteRange { table, from, until } => {
                self.tables.entry(table).or_default().retain(|key, _| *key < from || *key >= until);
            }
        }
    }
}

impl Store for Journal {
    fn read(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let content = self.content.lock().expect("lock poisoned");
        Ok(content.tables.get(&table).and_then(|rows| rows.get(key)).cloned())
    }

    fn scan(&self, table: Table, keys: RangeInclusive<&[u8]>, limit: usize) -> io::Result<Vec<KeyValue>> {
        let content = self.content.lock().expect("lock poisoned");
        let Some(rows) = content.tables.get(&table) else { return Ok(Vec::new()) };
        let found = rows.range(keys.start().to_vec()..=keys.end().to_vec()).take(limit);
        Ok(found.map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn last(&self, table: Table) -> io::Result<Option<KeyValue>> {
        let content = self.content.lock().expect("lock poisoned");
        let last = content.tables.get(&table).and_then(BTreeMap::last_key_value);
        Ok(last.map(|(key, value)| (key.clone(), value.clone())))
    }

    fn write(&self, batch: StoreBatch) -> io::Result<()> {
        let mut content = self.content.lock().expect("lock poisoned");
        let record = encode_record(&batch.changes);
        self.file.write_at(&[IoSlice::new(&record)], content.end)?;
        content.end += record.len() as u64;
        batch.changes.into_iter().for_each(|change| content.apply(change));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

fn encode_record(changes: &[StoreChange]) -> Vec<u8> {
    let mut body = Vec::new();
    for change in changes {
        let (kind, table, first, second): (u8, &Table, &[u8], &[u8]) = match change {
            StoreChange::Put { table, key, value } => (0, table, key, value),
            StoreChange::Delete { table, key } => (1, table, key, &[]),
            StoreChange::DeleteRange { table, from, until } => (2, table, from, until),
        };
        body.extend([
            kind,
            Table::ALL.iter().position(|known| known == table).expect("Table::ALL lists every table") as u8,
        ]);
        for part in [first, second] {
            body.extend((part.len() as u32).to_le_bytes());
            body.extend(part);
        }
    }
    let mut record = (body.len() as u32).to_le_bytes().to_vec();
    record.extend(checksum(&body).to_le_bytes());
    record.extend(body);
    record
}

/// Decodes the record at the start of `bytes` and returns its changes and length, or `None` if it is torn or absent.
fn decode_record(bytes: &[u8]) -> Option<(Vec<StoreChange>, usize)> {
    let length = u32::from_le_bytes(bytes.get(..4)?.try_into().ok()?) as usize;
    let sum = u64::from_le_bytes(bytes.get(4..RECORD_HEADER_BYTES)?.try_into().ok()?);
    let mut body = bytes.get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + length)?;
    if checksum(body) != sum || length == 0 {
        return None;
    }
    let mut changes = Vec::new();
    while !body.is_empty() {
        let (kind, table) = (body[0], Table::ALL[body[1] as usize]);
        body = &body[2..];
        let (first, second) = (take_bytes(&mut body), take_bytes(&mut body));
        changes.push(match kind {
            0 => StoreChange::Put { table, key: first, value: second },
            1 => StoreChange::Delete { table, key: first },
            _ => StoreChange::DeleteRange { table, from: first, until: second },
        });
    }
    Some((changes, RECORD_HEADER_BYTES + length))
}

fn take_bytes(body: &mut &[u8]) -> Vec<u8> {
    let (length, rest) = body.split_at(4);
    let length = u32::from_le_bytes(length.try_into().expect("the slice is 4 bytes long")) as usize;
    let (part, rest) = rest.split_at(length);
    *body = rest;
    part.to_vec()
}

fn checksum(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new(); // uses fixed keys, so the checksum is the same in every process
    hasher.write(bytes);
    hasher.finish()
}
