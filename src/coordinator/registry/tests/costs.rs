//! Tests that one user cannot make another's requests expensive. Most count checks of permissions.

use std::cell::Cell;

use bytes::Bytes;
use serde_json::json;

use crate::base::ledger::Owner;
use crate::coordinator::LogRecord;
use crate::coordinator::registry::read::MAX_QUICK_LOOKUP_VERSIONS;
use crate::coordinator::registry::records::{Key, KeyType, SubjectDeletion};
use crate::coordinator::registry::request::MAX_QUERY_PARAMETERS;
use crate::coordinator::registry::{Permission, Registry, Request};
use crate::schema::Budget;

const LOOKUPS: [&str; 3] = ["/schemas/ids/1", "/schemas/ids/1?subject=app-7", "/schemas/guids/abc"];

fn replay(registry: &mut Registry, record: &LogRecord) {
    registry.replay(&record.key, record.value.as_deref()).unwrap();
}

/// Stores a version of the schema that has the id 1.
fn store(registry: &mut Registry, owner: &str, subject: &str, number: i32, is_deleted: bool) {
    let value = json!({ "id": 1, "guid": "abc", "schema": "x", "deleted": is_deleted });
    replay(registry, &Key::schema(subject, number).owned_record(&value, &Owner::new(owner)));
}

/// Returns a registry in which one user has the schema under many subjects. The names of that user and of its subjects
/// sort before those of the other user.
fn flooded_registry() -> Registry {
    let mut registry = Registry::default();
    for subject in ["orders", "payments"] {
        store(&mut registry, "User:zoe", subject, 1, false);
    }
    for number in 0..4 * MAX_QUICK_LOOKUP_VERSIONS {
        store(&mut registry, "User:eve", &format!("app-{number}"), 1, false);
    }
    registry
}

fn get(target: &str) -> Request {
    Request::parse("GET", target, Bytes::new()).unwrap()
}

#[test]
fn a_registration_that_runs_out_of_time_names_the_limit_and_can_be_repeated() {
    let body = json!({ "schema": format!("\"int\"{}", " ".repeat(40_000)) });
    let request = Request::parse("POST", "/subjects/s/versions", Bytes::from(body.to_string())).unwrap();
    let registry = Registry::default();
    let register = |budget: Budget| registry.handle(&request, 0, &Owner::new("User:eve"), budget, &|_| true);

    let outcome = register(Budget::with_no_time());
    let message = String::from_utf8_lossy(&outcome.response.body);
    assert!(message.contains("seconds of CPU time") && !message.contains("Invalid schema"), "{message}");
    assert!(outcome.records.is_empty());
    assert_eq!(register(Budget::default()).response.status, 200);
}

#[test]
fn a_lookup_by_id_does_not_check_all_subjects_of_another_user() {
    let registry = flooded_registry();
    for target in LOOKUPS {
        let checks = Cell::new(0);
        let is_allowed = |permission: Permission<'_>| {
            checks.set(checks.get() + 1);
            permission.subject == Some("payments")
        };
        let outcome = registry.handle(&get(target), 0, &Owner::new("User:bob"), Budget::default(), &is_allowed);
        assert_eq!(outcome.response.status, 200, "{target}");
        assert!(checks.get() <= 5, "{target} checked {} subjects", checks.get());
        assert!(registry.is_quick_lookup(&get(target), &is_allowed), "{target}");
    }
}

#[test]
fn a_lookup_that_must_check_many_subjects_needs_a_worker_and_is_still_exact() {
    let registry = flooded_registry();
    for (readable, status) in [("app-999", 200), ("absent", 403)] {
        for target in LOOKUPS {
            let checks = Cell::new(0);
            let is_allowed = |permission: Permission<'_>| {
                checks.set(checks.get() + 1);
                permission.subject == Some(readable)
            };
            assert!(!registry.is_quick_lookup(&get(target), &is_allowed), "{target}");
            assert_eq!(checks.get(), MAX_QUICK_LOOKUP_VERSIONS, "{target}");
            let outcome = registry.handle(&get(target), 0, &Owner::new("User:bob"), Budget::default(), &is_allowed);
            assert_eq!(outcome.response.status, status, "{target}");
        }
    }
    assert!(registry.is_quick_lookup(&get("/schemas/ids/2"), &|_| false), "an unknown id needs no check");
}

#[test]
fn a_subject_has_an_id_only_while_a_version_with_it_is_live() {
    let mut registry = flooded_registry();
    store(&mut registry, "User:zoe", "orders", 1, true);
    assert!(!registry.subject_has_id("orders", 1), "the next subject must not count");

    store(&mut registry, "User:zoe", "orders", 2, false);
    assert!(registry.subject_has_id("orders", 1));

    let deletion = SubjectDeletion { subject: "orders".to_owned(), version: 2 };
    replay(&mut registry, &Key::new(KeyType::DeleteSubject, Some("orders")).record(&deletion));
    assert!(!registry.subject_has_id("orders", 1));
}

#[test]
fn the_number_of_query_parameters_is_limited() {
    let padded = |count: usize| format!("/subjects?deleted=true{}", "&=".repeat(count - 1));
    assert!(get(&padded(MAX_QUERY_PARAMETERS)).includes_deleted);
    let rejection = Request::parse("GET", &padded(MAX_QUERY_PARAMETERS + 1), Bytes::new()).unwrap_err();
    assert_eq!(rejection.status, 400);
}
