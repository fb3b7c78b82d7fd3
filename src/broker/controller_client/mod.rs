//! Communicates with the controllers: sessions, commands and the metadata feed.

pub(crate) mod isr_proposals;
pub(crate) mod link;
pub(crate) mod metadata_feed;
pub(crate) mod producer_ids;
pub(crate) mod session;
