//! Tests that a user's change takes effect at most once, and that each attempt returns the result of the first.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dohle::base::executor::BoxFuture;
use dohle::base::ids::{CommandId, MetadataIndex, Uuid};
use dohle::broker::{ControllerLink, SubmitError};
use dohle::controller::codec::{decode_command, encode_reply};
use dohle::controller::{Command, CreatePartitions, DeleteTopics, NewPartitions, RejectionCode, Reply, TopicNameOrId};
use dohle::grpc::controller as proto;
use dohle::metadata::record::RecordOrigin;
use dohle::quorum::{CommandAttempt, CommittedReply};
use tonic::Status;

use super::{RequestHandler, Scripts, listen_for_requests};
use crate::controller::{IDENTITY, TestController, create_topics};
use crate::process::TIMEOUT;

/// Passes a broker's request to a real controller.
pub(super) async fn forward(fixture: &TestController, request: proto::SubmitRequest) -> proto::SubmitReply {
    let attempt = request.attempt.map(|attempt| CommandAttempt::decode(&attempt).unwrap());
    let CommittedReply { reply, index } = decide(fixture, decode_command(request.command).unwrap(), attempt).await;
    proto::SubmitReply { index: index.0, result: Some(encode_reply(&reply)) }
}

async fn decide(fixture: &TestController, command: Command, attempt: Option<CommandAttempt>) -> CommittedReply {
    fixture.controller.submit_attempt(command, RecordOrigin::default(), attempt).await.unwrap()
}

async fn submit(on_request: RequestHandler, command: &Command) -> Result<Reply, SubmitError> {
    let world = dohle::host::world();
    let (_port, address) = listen_for_requests(&world, &Scripts::default(), on_request).await;
    let link = ControllerLink::new(world, IDENTITY, vec![address]);
    Box::pin(link.submit(command, &RecordOrigin::default(), TIMEOUT)).await.map(|(reply, _)| reply)
}

fn delete_orders() -> Command {
    Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Name("orders".to_owned())] })
}

fn is_success(reply: &Reply) -> bool {
    match reply {
        Reply::CreatedTopics(topics) => topics[0].outcome.is_ok(),
        Reply::ExpandedTopics(topics) => topics[0].outcome.is_ok(),
        Reply::DeletedTopics(topics) => topics[0].outcome.is_ok(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_change_succeeds_although_its_first_reply_is_lost() {
    let fixture = Arc::new(TestController::new().await);
    fixture.add_node(1).await;
    let grown = NewPartitions { name: "orders".to_owned(), count: 20, assignments: None };
    let grow = Command::CreatePartitions(CreatePartitions { topics: vec![grown] });
    for command in [create_topics(&["orders"]), grow, delete_orders()] {
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&calls);
        let controller = Arc::clone(&fixture);
        let on_request = move |request: proto::SubmitRequest| -> BoxFuture<'static, _> {
            let is_lost = request.attempt.is_some() && counted.fetch_add(1, Ordering::Relaxed) == 0;
            let fixture = Arc::clone(&controller);
            Box::pin(async move {
                let reply = forward(&fixture, request).await;
                if is_lost { Err(Status::unavailable("the response was lost")) } else { Ok(reply) }
            })
        };
        let reply = submit(Arc::new(on_request), &command).await.unwrap();
        assert!(is_success(&reply), "{reply:?}");
        assert!(calls.load(Ordering::Relaxed) >= 2, "{command:?} should have been resent");
    }
}

#[tokio::test]
async fn attempts_that_overlap_or_arrive_late_get_the_same_result() {
    let fixture = TestController::new().await;
    fixture.add_node(1).await;
    let create = |number: u8, is_resend: bool| {
        let attempt = CommandAttempt { id: CommandId(Uuid([number; 16])), after: MetadataIndex(0), is_resend };
        Box::pin(decide(&fixture, create_topics(&["orders"]), Some(attempt)))
    };

    // Both attempts are queued before the controller runs, so they share a batch.
    let (first, resent) = tokio::join!(create(1, false), create(1, true));
    assert!(is_success(&first.reply), "{first:?}");
    assert_eq!(resent, first);

    // A resend overtakes its first attempt and fails. The first attempt must fail too, although the name is free again.
    let overtaking = create(2, true).await;
    assert!(!is_success(&overtaking.reply), "{overtaking:?}");
    fixture.submit(delete_orders()).await;
    assert_eq!(create(2, false).await, overtaking);
    assert_eq!(create(1, true).await, first);
    assert!(fixture.controller.image().topics().named("orders").is_none());
}

#[tokio::test]
async fn a_change_that_is_older_than_the_window_is_sent_again_only_if_it_has_had_no_effect() {
    for is_reply_lost in [false, true] {
        let calls = AtomicUsize::new(0);
        let on_request = move |request: proto::SubmitRequest| -> BoxFuture<'static, _> {
            let is_lost = is_reply_lost && calls.fetch_add(1, Ordering::Relaxed) == 0;
            let result = match request.attempt.unwrap().after_index {
                7 => encode_reply(&Reply::Done),
                _ => proto::submit_reply::Result::TooOld(proto::Done {}),
            };
            let reply = proto::SubmitReply { index: 7, result: Some(result) };
            Box::pin(async move { if is_lost { Err(Status::unavailable("the response was lost")) } else { Ok(reply) } })
        };
        let result = submit(Arc::new(on_request), &create_topics(&["orders"])).await;
        match result {
            Ok(Reply::Done) if !is_reply_lost => {}
            Err(SubmitError::Unknown(_)) if is_reply_lost => {}
            other => panic!("{is_reply_lost}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn a_deletion_fails_if_another_client_deletes_the_topic_first() {
    let fixture = Arc::new(TestController::new().await);
    fixture.add_node(1).await;
    fixture.submit(create_topics(&["orders"])).await;
    let on_request = move |request: proto::SubmitRequest| -> BoxFuture<'static, _> {
        let fixture = Arc::clone(&fixture);
        Box::pin(async move {
            // Only the dry run that looks up the topic's id comes without a command id.
            if request.attempt.is_some() {
                fixture.submit(delete_orders()).await;
            }
            Ok::<_, Status>(forward(&fixture, request).await)
        })
    };
    let reply = submit(Arc::new(on_request), &delete_orders()).await.unwrap();
    let Reply::DeletedTopics(deleted) = reply else { panic!("{reply:?}") };
    let code = deleted[0].outcome.as_ref().err().map(|rejection| rejection.code);
    assert_eq!(code, Some(RejectionCode::UnknownTopicOrPartition));
}
