//! Tests of quota selection, sharing and token buckets.

use super::*;

const KIND: QuotaKind = QuotaKind::ProducerByteRate;
const WINDOWS: Windows = Windows { count: 11.0, seconds: 1.0 };
const START: Duration = Duration::ZERO;

/// Builds a quota entity from a user and a client id. For either argument, `-` means absent and `*` means `<default>`.
pub(crate) fn entity(user: &str, client_id: &str) -> QuotaEntity {
    let part = |name: &str| (name != "-").then(|| QuotaName::new((name != "*").then_some(name)));
    QuotaEntity { user: part(user), client_id: part(client_id), ip: None }
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn bucket(buckets: &mut Buckets, quotas: &Quotas, (user, id): (&str, &str), now: Duration) -> Arc<TokenBucket> {
    let quota = select(quotas, KIND, user, id).unwrap();
    buckets.get(&quota, Limit::new(KIND, quota.value, WINDOWS), now)
}

/// Kafka's eight quota levels, from the highest precedence to the lowest. Each row holds the user, the client id,
/// whether other client ids share the quota, and whether other users share it.
const LEVELS: [(&str, &str, bool, bool); 8] = [
    ("alice", "app", false, false),
    ("alice", "*", false, false),
    ("alice", "-", true, false),
    ("*", "app", false, false),
    ("*", "*", false, false),
    ("*", "-", true, false),
    ("-", "app", false, true),
    ("-", "*", false, true),
];

#[test]
fn the_most_specific_of_eight_levels_applies() {
    for first in 0..=LEVELS.len() {
        let levels = LEVELS.iter().enumerate().skip(first);
        let quotas: Quotas = levels.map(|(rank, level)| (entity(level.0, level.1), KIND, rank as f64 + 1.0)).collect();
        let value = select(&quotas, KIND, "alice", "app").map(|quota| quota.value);
        assert_eq!(value, (first < LEVELS.len()).then_some(first as f64 + 1.0));
        assert_eq!(select(&quotas, QuotaKind::ConsumerByteRate, "alice", "app"), None);
    }
}

#[test]
fn clients_share_a_bucket_if_they_agree_in_the_parts_of_the_entity() {
    for (user, client_id, spans_client_ids, spans_users) in LEVELS {
        let quotas: Quotas = [(entity(user, client_id), KIND, 1.0)].into_iter().collect();
        let key = |user, client_id| select(&quotas, KIND, user, client_id).map(|quota| quota.key);
        assert_eq!(key("alice", "app") == key("alice", "other"), spans_client_ids, "{user} {client_id}");
        assert_eq!(key("alice", "app") == key("bob", "app"), spans_users, "{user} {client_id}");
    }
}

#[test]
fn the_default_applies_to_empty_and_very_long_client_ids() {
    let quotas: Quotas = [(entity("-", "*"), KIND, 1.0)].into_iter().collect();
    assert!(select(&quotas, KIND, "alice", "").is_some());
    let stored = select(&quotas, KIND, "alice", &"€".repeat(10_000)).unwrap().key.client_id.unwrap();
    assert!(stored.len() <= MAX_QUOTA_CLIENT_ID_BYTES);
}

#[test]
fn a_bucket_starts_with_one_window_and_saves_up_to_all_windows() {
    let limit = Limit::new(KIND, 100.0, WINDOWS);
    let bucket = TokenBucket::new(limit, START);
    assert_eq!(bucket.charge(limit, 100.0, START), Duration::ZERO);
    assert_eq!(bucket.charge(limit, 300.0, START), seconds(3));
    assert_eq!(bucket.charge(limit, 0.0, seconds(2)), seconds(1));
    assert_eq!(bucket.charge(limit, 0.0, seconds(1)), seconds(1), "an earlier time should earn nothing");
    assert_eq!(bucket.charge(limit, 1_200.0, seconds(1_000)), seconds(1));
}

#[test]
fn a_new_rate_applies_to_the_existing_debt() {
    let [slow, fast] = [100.0, 1_000.0].map(|rate| Limit::new(KIND, rate, WINDOWS));
    let bucket = TokenBucket::new(slow, START);
    assert_eq!(bucket.charge(slow, 10_100.0, START), seconds(100));
    assert_eq!(bucket.charge(fast, 0.0, START), seconds(10));
    assert_eq!(bucket.charge(slow, 1_200.0, seconds(1_000)), seconds(1), "savings should shrink with the rate");
}

#[test]
fn percentages_and_mutations_have_their_own_units() {
    let debt = |kind, value, amount| {
        let limit = Limit::new(kind, value, WINDOWS);
        TokenBucket::new(limit, START).charge(limit, amount, START)
    };
    assert_eq!(debt(QuotaKind::RequestPercentage, 50.0, 1.5), seconds(2));
    assert_eq!(debt(QuotaKind::ControllerMutationRate, 2.0, 30.0), seconds(4));
    assert_eq!(debt(QuotaKind::RequestPercentage, 5e-324, 1.0), MAX_DEBT);
    assert_eq!(debt(KIND, f64::MAX, 1e12), Duration::ZERO);
}

#[test]
fn invented_names_share_buckets_once_there_are_too_many() {
    let quotas: Quotas = [(entity("*", "*"), KIND, 1.0), (entity("bob", "app"), KIND, 1.0)].into_iter().collect();
    let mut buckets = Buckets { next_sweep: Duration::MAX, ..Buckets::default() };
    for number in 0..2 * MAX_QUOTA_BUCKETS {
        bucket(&mut buckets, &quotas, ("mallory", &number.to_string()), START);
    }
    assert_eq!(buckets.len(), MAX_QUOTA_BUCKETS + 1);
    let [mallory, alice] = ["mallory", "alice"].map(|user| bucket(&mut buckets, &quotas, (user, "new"), START));
    assert!(!Arc::ptr_eq(&mallory, &alice), "one user's client ids should not affect another user");
    for number in 0..3 * MAX_QUOTA_BUCKETS {
        bucket(&mut buckets, &quotas, (&number.to_string(), "app"), START);
    }
    assert_eq!(buckets.len(), 2 * MAX_QUOTA_BUCKETS + 1);
    bucket(&mut buckets, &quotas, ("bob", "app"), START);
    assert_eq!(buckets.len(), 2 * MAX_QUOTA_BUCKETS + 2, "a named quota should always get its own bucket");
}

#[test]
fn a_sweep_keeps_buckets_that_are_in_use_or_in_debt() {
    let quotas: Quotas = [(entity("-", "*"), KIND, 1.0)].into_iter().collect();
    let (mut buckets, limit) = (Buckets::default(), Limit::new(KIND, 1.0, WINDOWS));
    let _in_use = bucket(&mut buckets, &quotas, ("", "connected"), START);
    bucket(&mut buckets, &quotas, ("", "debtor"), START).charge(limit, 101.0, START);
    for number in 2..MAX_QUOTA_BUCKETS {
        bucket(&mut buckets, &quotas, ("", &number.to_string()), START).charge(limit, 2.0, START);
    }
    let debtor = bucket(&mut buckets, &quotas, ("", "debtor"), seconds(10));
    assert_eq!((buckets.len(), debtor.charge(limit, 0.0, seconds(10))), (2, seconds(90)));
}
