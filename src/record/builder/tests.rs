//! Tests that built batches can be read back and pass validation.

use super::*;
use crate::record::check::{BatchRules, InlineBudget, TimestampType, Validation, from_client};

#[test]
fn built_records_round_trip() {
    let long = vec![b'v'; 300];
    let batch = BatchBuilder::transactional(ProducerId(9), ProducerEpoch(2), 77)
        .record(WallMillis(1000), None, None, &[])
        .record(WallMillis(400), Some(b""), Some(&long), &[("trace", Some(b"1")), ("trace", None)])
        .record(WallMillis(1 << 40), Some(&long), Some(b""), &[])
        .build();

    let header = batch.header();
    assert_eq!((header.count, header.last_offset_delta, header.base_sequence), (3, 2, 77));
    assert_eq!((header.base_timestamp, header.max_timestamp), (WallMillis(1000), WallMillis(1 << 40)));
    assert!(header.attributes.is_transactional() && header.has_producer());

    let records: Vec<_> = batch.records().expect("not compressed").map(|record| record.expect("valid")).collect();
    let actual: Vec<_> =
        records.iter().map(|r| (r.offset.0, r.timestamp.0, r.key.as_deref(), r.value.as_deref())).collect();
    let (empty, long) = (Some(&b""[..]), Some(&long[..]));
    assert_eq!(actual, [(0, 1000, None, None), (1, 400, empty, long), (2, 1 << 40, long, empty)]);
    let headers: Vec<_> = records[1].headers.clone().map(|header| (header.key, header.value)).collect();
    assert_eq!(headers, [("trace".into(), Some("1".into())), ("trace".into(), None)]);
}

#[test]
fn built_batch_passes_validation() {
    let mut builder = BatchBuilder::new();
    for n in 0..1000 {
        builder.push(WallMillis(n), Some(&n.to_be_bytes()), Some(b"value"), &[]);
    }
    let size = builder.size();
    let sent = builder.build().parts().map(|part| &part[..]).concat();
    assert_eq!(sent.len(), size);
    let rules = BatchRules {
        max_bytes: size,
        keys_required: true,
        timestamps: TimestampType::Create { before_max_ms: i64::MAX, after_max_ms: 0 },
        compression: None,
        check_compressed: true,
        schema_fields: &[],
        now: WallMillis(999),
    };
    let checked = from_client(Bytes::from(sent), &rules, &mut InlineBudget::default()).expect("valid batch");
    assert!(matches!(checked, Validation::Done(batch, _) if batch.header().count == 1000), "validated inline");
}
