//! The first step of a read, which picks the tail cache or a segment under the mutex without reading any file.

use super::reader::{ColdRead, LogRead, LogSlice, MAX_COPY_BYTES, ReadRequest};
use super::{Log, LogError};

impl Log {
    /// Starts a read from the tail cache or from a segment. Does not read any file yet.
    pub fn read(&mut self, request: &ReadRequest) -> Result<LogRead, LogError> {
        self.check_usable()?;
        self.check_range(request.from)?;
        if request.from >= request.until || request.from >= self.log_end {
            return Ok(LogRead::Memory(LogSlice::empty(request.from)));
        }
        if let Some(slice) = self.tail.read(request) {
            return Ok(LogRead::Memory(slice));
        }
        let source = self.view(request)?;
        Ok(LogRead::File(ColdRead { view: source, request: *request }))
    }

    /// Starts a read for a caller that only forwards the batches. Uses the tail cache only if the result is small and
    /// complete.
    pub fn locate(&mut self, request: &ReadRequest) -> Result<LogRead, LogError> {
        let capped = ReadRequest { max_bytes: request.max_bytes.min(MAX_COPY_BYTES), ..*request };
        match self.read(&capped)? {
            LogRead::Memory(slice) if capped == *request || slice.next >= request.until.min(self.log_end) => {
                Ok(LogRead::Memory(slice))
            }
            _ => Ok(LogRead::File(ColdRead { view: self.view(request)?, request: *request })),
        }
    }
}
