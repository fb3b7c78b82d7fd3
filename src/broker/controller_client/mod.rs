//! Communicates with the controllers: sessions, commands and the metadata feed.

pub(crate) mod indirect_probe;
pub(crate) mod isr_proposals;
pub(crate) mod link;
pub(crate) mod metadata_feed;
pub(crate) mod metadata_sync;
pub(crate) mod producer_ids;
pub(crate) mod session;
