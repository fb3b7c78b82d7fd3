//! The work and the memory that one request may spend on schemas.
//!
//! A request creates one [`Budget`], and passes it to every parser and comparison that it uses. They charge it in
//! steps. A step is a small unit of work, which may allocate about `BYTES_PER_STEP` bytes.
//!
//! Work adds up over the whole request. Memory does not, because a request goes through the versions of a subject one
//! at a time. Memory is therefore limited for each operation: one parse, one comparison, or one record's conversion.

use super::SchemaError;

/// The work of one request. It is enough for over a thousand versions of a schema with a hundred fields, and it bounds
/// the time for which a request keeps other users waiting.
const MAX_REQUEST_STEPS: usize = 16_000_000;

/// The work of one operation, which bounds its memory. Recursive schemas can otherwise take exponential time.
const MAX_OPERATION_STEPS: usize = 2_000_000;

const BYTES_PER_STEP: usize = 32;

/// The most memory that one operation can be charged for, and thus the largest size of a parsed schema.
pub(crate) const MAX_OPERATION_BYTES: usize = MAX_OPERATION_STEPS * BYTES_PER_STEP;

/// The length of JSON text whose parsing costs one step. Two bytes, such as `0,`, can become a value of 32 bytes.
pub(crate) const JSON_BYTES_PER_STEP: usize = 2;

/// The work and the memory that a request has left.
#[derive(Debug)]
pub struct Budget {
    request_steps: usize,
    operation_steps: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { request_steps: MAX_REQUEST_STEPS, operation_steps: MAX_OPERATION_STEPS }
    }
}

impl Budget {
    #[cfg(test)]
    pub(super) fn with_steps(request_steps: usize) -> Self {
        Self { request_steps, ..Self::default() }
    }

    /// Starts the next operation. The memory of the previous one is available again, but its work is not.
    pub(crate) fn start_operation(&mut self) {
        self.operation_steps = MAX_OPERATION_STEPS;
    }

    /// Charges for `steps` small units of work, and fails once the request or the operation has none left.
    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), SchemaError> {
        // An operation stops at its limit, so it cannot cost the request more than that.
        let steps = steps.min(self.operation_steps);
        self.operation_steps -= steps;
        self.request_steps = self.request_steps.saturating_sub(steps);
        self.check()
    }

    /// Charges for allocating `bytes`.
    pub(super) fn spend_on_memory(&mut self, bytes: usize) -> Result<(), SchemaError> {
        self.spend(bytes / BYTES_PER_STEP)
    }

    /// Charges for work that allocates nothing, and so does not count towards the operation.
    pub(super) fn spend_on_time(&mut self, steps: usize) -> Result<(), SchemaError> {
        self.request_steps = self.request_steps.saturating_sub(steps);
        self.check_request()
    }

    /// Charges the request for the JSON text of a record, which can be large even if it took few steps. The text has a
    /// size limit of its own, so it does not count towards the operation.
    pub(super) fn spend_on_output(&mut self, bytes: usize) {
        self.request_steps = self.request_steps.saturating_sub(bytes / BYTES_PER_STEP);
    }

    /// Returns whether the current operation can pay for `steps`.
    pub(super) fn can_afford(&self, steps: u64) -> bool {
        steps < self.operation_steps as u64
    }

    /// Fails if the budget has run out. The last operation's error then says nothing about the validity of its input.
    pub(crate) fn check(&self) -> Result<(), SchemaError> {
        self.check_request()?;
        if self.operation_steps == 0 {
            return Err(SchemaError(format!("the work exceeds the limit of {MAX_OPERATION_STEPS} steps")));
        }
        Ok(())
    }

    /// Fails if the request has no work left. Unlike the limit of an operation, that depends on what came before.
    pub(crate) fn check_request(&self) -> Result<(), SchemaError> {
        if self.request_steps == 0 {
            return Err(SchemaError(format!("the request exceeds the limit of {MAX_REQUEST_STEPS} steps")));
        }
        Ok(())
    }

    /// Returns whether the request can pay for parsing any schema. A Protobuf descriptor takes two operations.
    pub(crate) fn can_afford_parse(&self) -> bool {
        self.request_steps > 2 * MAX_OPERATION_STEPS
    }

    /// Returns an estimate of the memory that the current operation has allocated.
    pub(super) fn operation_bytes(&self) -> usize {
        (MAX_OPERATION_STEPS - self.operation_steps) * BYTES_PER_STEP
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_adds_up_over_the_operations_of_a_request() {
        let mut budget = Budget::default();
        for _ in 0..MAX_REQUEST_STEPS / MAX_OPERATION_STEPS {
            budget.start_operation();
            budget.spend(MAX_OPERATION_STEPS - 1).unwrap();
        }
        assert!(!budget.can_afford_parse());
        budget.start_operation();
        assert!(budget.spend(100).unwrap_err().0.contains("the request exceeds"));
    }

    #[test]
    fn an_operation_that_is_too_large_leaves_room_for_the_next() {
        let mut budget = Budget::default();
        assert!(budget.spend(usize::MAX).is_err());
        assert!(budget.check().is_err());
        budget.start_operation();
        budget.spend(10).unwrap();
        assert_eq!(budget.operation_bytes(), 10 * BYTES_PER_STEP);
    }
}
