//! Limits the lists that admin calls hold in memory while their callers read them.
//!
//! A listing of the metadata builds its messages as the caller reads (`NodeHandle::stream_from_worker`). A list that
//! comes from the coordinators or the schema registry arrives in one piece instead. A tenant chooses its length, and
//! could keep it in each of hundreds of calls by not reading.

use futures_util::stream::{self, StreamExt};
use prost::Message;
use tonic::Status;

use crate::grpc::ResponseStream;
use crate::security::Principal;
use crate::server::http_auth::Limiter;

/// The size of the lists that an admin port holds. An item counts as its own size and that of its encoding.
const MAX_HELD_LIST_BYTES: usize = 128 << 20;

/// The account of the lists that an admin port holds. Clones use the same counts.
#[derive(Clone)]
pub(super) struct HeldLists(Limiter);

impl HeldLists {
    pub fn new() -> Self {
        Self(Limiter::new("bytes_of_unread_lists", MAX_HELD_LIST_BYTES))
    }

    /// Streams `items`, which count against the principal's share until the stream is dropped. Fails with
    /// RESOURCE_EXHAUSTED if they do not fit.
    pub fn stream<T: Message + 'static>(
        &self,
        principal: &Principal,
        items: Vec<T>,
    ) -> Result<ResponseStream<T>, Status> {
        let bytes: usize = items.iter().map(|item| size_of::<T>() + item.encoded_len()).sum();
        let charge = self.0.try_acquire_many(principal, bytes).map_err(|limit| {
            let message = format!("the request has run, but its response was dropped: {}", limit.message());
            Status::resource_exhausted(message)
        })?;
        let items = stream::iter(items).map(move |item| {
            let _held = &charge;
            item
        });
        Ok(items.map(Ok).boxed())
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::grpc::admin::TransactionSummary;

    #[test]
    fn a_user_holds_only_its_share_of_unread_lists() {
        let lists = HeldLists(Limiter::new("bytes", 100_000));
        let list = |user: &str| {
            let item = TransactionSummary { transactional_id: "x".repeat(1_000), ..Default::default() };
            lists.stream(&Principal::user(user), vec![item; 7])
        };
        let unread: Vec<_> = (0..100).map_while(|_| list("eve").ok()).collect();
        assert!((10..=12).contains(&unread.len()), "the user holds {} lists", unread.len());
        assert_eq!(list("eve").err().map(|status| status.code()), Some(Code::ResourceExhausted));
        assert!(list("bob").is_ok(), "another user should be unaffected");

        drop(unread);
        assert!(list("eve").is_ok(), "a dropped stream should release its list");
    }
}
