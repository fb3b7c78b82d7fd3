//! The work and the memory that one request may spend on schemas.
//!
//! A request creates one [`Budget`], and passes it to every parser and comparison that it uses. They charge it in
//! steps. A step is a small unit of work, which may allocate about `BYTES_PER_STEP` bytes.
//!
//! Work adds up over the whole request. Memory does not, because a request goes through the versions of a subject one
//! at a time. Memory is therefore limited for each operation: one parse, one comparison, or one record's conversion.
//!
//! A charge is an estimate, and can be too low. A budget therefore also runs out when a job has used too much CPU time.
//! That differs between nodes and between attempts, so it is no property of a schema or a record. Work whose result
//! must be the same on all nodes must not call [`Budget::start_job`].

use std::time::Duration;

use super::SchemaError;

/// The work of one request. It is enough for over a thousand versions of a schema with a hundred fields, and it bounds
/// the time for which a request keeps other users waiting.
const MAX_REQUEST_STEPS: usize = 16_000_000;

/// The work of one operation, which bounds its memory. Recursive schemas can otherwise take exponential time.
const MAX_OPERATION_STEPS: usize = 2_000_000;

/// The CPU time of one job. All steps of a request take up to 3 s, and a request that waits for this one times out
/// after 10 s. An unoptimised build is at least ten times slower.
const MAX_JOB_CPU_TIME: Duration = Duration::from_secs(if cfg!(unoptimised) { 40 } else { 4 });

/// Reading the clock is a system call, so it happens only after this many steps or this many charges, whichever comes
/// first. Counting the charges covers work that is charged too few steps, or none.
const STEPS_PER_CLOCK_READING: usize = 16_384;
const CHARGES_PER_CLOCK_READING: usize = 256;

const BYTES_PER_STEP: usize = 32;

/// The most memory that one operation can be charged for, and thus the largest size of a parsed schema.
pub(crate) const MAX_OPERATION_BYTES: usize = MAX_OPERATION_STEPS * BYTES_PER_STEP;

/// The length of JSON text whose parsing costs one step. Two bytes, such as `0,`, can become a value of 32 bytes.
pub(crate) const JSON_BYTES_PER_STEP: usize = 2;

/// The work and the memory that a request has left.
pub struct Budget {
    request_steps: usize,
    operation_steps: usize,
    timer: Option<JobTimer>,
    is_out_of_time: bool,
}

/// Measures the CPU time of one job.
struct JobTimer {
    cpu_clock: Box<dyn Fn() -> Duration + Send + Sync>,
    started: Duration,
    /// The steps and the charges since the clock was last read.
    steps: usize,
    charges: usize,
}

impl JobTimer {
    /// Counts a charge, and returns whether the job was found to be over its limit.
    fn count_charge(&mut self, steps: usize) -> bool {
        self.steps = self.steps.saturating_add(steps);
        self.charges += 1;
        if self.steps < STEPS_PER_CLOCK_READING && self.charges < CHARGES_PER_CLOCK_READING {
            return false;
        }
        self.steps = 0;
        self.charges = 0;
        (self.cpu_clock)().saturating_sub(self.started) > MAX_JOB_CPU_TIME
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            request_steps: MAX_REQUEST_STEPS,
            operation_steps: MAX_OPERATION_STEPS,
            timer: None,
            is_out_of_time: false,
        }
    }
}

impl Budget {
    #[cfg(test)]
    pub(super) fn with_steps(request_steps: usize) -> Self {
        Self { request_steps, ..Self::default() }
    }

    /// Returns a budget that runs out of time as soon as it consults its clock.
    #[cfg(test)]
    pub(crate) fn with_no_time() -> Self {
        let mut budget = Self::default();
        budget.start_job(|| Duration::MAX);
        budget.timer.as_mut().unwrap().started = Duration::ZERO;
        budget
    }

    /// Limits the CPU time from now on. `cpu_clock` returns the CPU time of the calling thread, so each job that uses
    /// the budget must call this first, on its own thread.
    pub(crate) fn start_job(&mut self, cpu_clock: impl Fn() -> Duration + Send + Sync + 'static) {
        let started = cpu_clock();
        self.timer = Some(JobTimer { cpu_clock: Box::new(cpu_clock), started, steps: 0, charges: 0 });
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
        self.charge_request(steps);
        self.check()
    }

    /// Charges for allocating `bytes`.
    pub(super) fn spend_on_memory(&mut self, bytes: usize) -> Result<(), SchemaError> {
        self.spend(bytes / BYTES_PER_STEP)
    }

    /// Charges for work that allocates nothing, and so does not count towards the operation.
    pub(super) fn spend_on_time(&mut self, steps: usize) -> Result<(), SchemaError> {
        self.charge_request(steps);
        self.check_request()
    }

    /// Charges the request for the JSON text of a record, which can be large even if it took few steps. The text has a
    /// size limit of its own, so it does not count towards the operation.
    pub(super) fn spend_on_output(&mut self, bytes: usize) {
        self.charge_request(bytes / BYTES_PER_STEP);
    }

    fn charge_request(&mut self, steps: usize) {
        self.request_steps = self.request_steps.saturating_sub(steps);
        if self.timer.as_mut().is_some_and(|timer| timer.count_charge(steps)) {
            self.is_out_of_time = true;
            self.request_steps = 0;
        }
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
        self.check_time()?;
        if self.request_steps == 0 {
            return Err(SchemaError(format!("the request exceeds the limit of {MAX_REQUEST_STEPS} steps")));
        }
        Ok(())
    }

    /// Fails if a job has used too much CPU time. The budget never recovers from that.
    pub(crate) fn check_time(&self) -> Result<(), SchemaError> {
        if self.is_out_of_time {
            let seconds = MAX_JOB_CPU_TIME.as_secs();
            return Err(SchemaError(format!("the request exceeds the limit of {seconds} seconds of CPU time")));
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
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn charges_of_no_steps_reach_the_limit_of_cpu_time() {
        let mut budget = Budget::with_no_time();
        for _ in 1..CHARGES_PER_CLOCK_READING {
            budget.spend(0).unwrap();
        }
        assert!(budget.spend(0).unwrap_err().0.contains("seconds of CPU time"));

        budget.start_job(|| Duration::ZERO);
        budget.start_operation();
        assert!(budget.check_request().unwrap_err().0.contains("seconds of CPU time"));
        assert!(!budget.can_afford_parse());
    }

    #[test]
    fn each_job_is_measured_from_its_own_start() {
        let periods = Arc::new(AtomicU32::new(0));
        let mut budget = Budget::default();
        for _ in 0..3 {
            let clock = Arc::clone(&periods);
            budget.start_job(move || MAX_JOB_CPU_TIME * clock.load(Ordering::Relaxed));
            periods.fetch_add(1, Ordering::Relaxed);
            budget.spend_on_time(STEPS_PER_CLOCK_READING).unwrap();
        }
        periods.fetch_add(1, Ordering::Relaxed);
        assert!(budget.spend_on_time(STEPS_PER_CLOCK_READING).unwrap_err().0.contains("seconds of CPU time"));
    }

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
