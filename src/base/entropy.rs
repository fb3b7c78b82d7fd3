//! The only source of randomness, so that a seed determines every random choice in a simulation.

use super::ids::Uuid;

/// A source of random bytes: the operating system, or a seeded generator.
pub trait Entropy: Send + Sync + 'static {
    fn fill(&self, bytes: &mut [u8]);
}

impl dyn Entropy {
    pub(crate) fn next_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Returns a random version 4 UUID. As in Kafka, its text form never starts with a dash.
    pub(crate) fn uuid(&self) -> Uuid {
        loop {
            let mut bytes = [0; 16];
            self.fill(&mut bytes);
            bytes[6] = bytes[6] & 0x0f | 0x40;
            bytes[8] = bytes[8] & 0x3f | 0x80;
            let id = Uuid(bytes);
            if !id.to_string().starts_with('-') {
                return id; // a leading dash would read as an option on a command line
            }
        }
    }
}
