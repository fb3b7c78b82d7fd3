//! Tests that draw the view on a simulated terminal.

use std::time::Duration;

use ratatui::Terminal;
use ratatui::backend::TestBackend;

use super::*;
use crate::base::ids::{LeaderEpoch, NodeId};
use crate::client::PartitionView;
use crate::lab::report::FaultReport;
use crate::lab::state::{Counts, LatencySample};

const SIZES: [(u16, u16); 2] = [(80, 24), (150, 45)];

/// Returns a healthy cluster whose first three nodes hold all replicas. Node 2 is the active controller.
fn cluster(nodes: i32) -> LabState {
    let address = |id: i32, port: i32| format!("127.0.0.1:{}", port + 100 * (id - 1));
    let node =
        |id| NodeStatus { has_started: true, ..NodeStatus::new(NodeId(id), address(id, 9092), address(id, 9094)) };
    let replicas = vec![NodeId(1), NodeId(2), NodeId(3)];
    let partition = |index: usize| PartitionView {
        leader: Some(replicas[index % 3]),
        epoch: LeaderEpoch(0),
        replicas: replicas.clone(),
        isr: replicas.clone(),
    };
    let sample =
        |ms| LatencySample { latency: Duration::from_millis(ms), fault: Some((NodeId(1), FaultReport::CutOff)) };
    let mut state = LabState {
        console_url: "http://127.0.0.1:9090".to_owned(),
        nodes: (1..=nodes).map(node).collect(),
        voters: replicas.clone(),
        reported_controller: Some(NodeId(2)),
        partitions: (0..12).map(partition).collect(),
        counts: Counts { acknowledged: 52_000, group_members: 2, group_lag: 1_234, ..Counts::default() },
        samples: (0..300).map(|index| sample(index * index)).collect(),
        selected: Some(NodeId(1)),
        ..LabState::default()
    };
    state.record(Duration::from_millis(61_250), Tone::Warning, "the controller fenced node 3".to_owned());
    state
}

fn render(state: &LabState, has_colour: bool, (width, height): (u16, u16)) -> Buffer {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(state, has_colour, frame.buffer_mut())).unwrap();
    terminal.backend().buffer().clone()
}

/// Returns the text of the screen, with one space between words.
fn text(state: &LabState, size: (u16, u16)) -> String {
    let buffer = render(state, true, size);
    let row = |cells: &[ratatui::buffer::Cell]| {
        let text: String = cells.iter().map(|cell| cell.symbol()).collect();
        text.split_whitespace().collect::<Vec<_>>().join(" ") + "\n"
    };
    buffer.content.chunks(size.0.into()).map(row).collect()
}

#[track_caller]
fn assert_shows(screen: &str, parts: &[&str]) {
    for part in parts {
        assert!(screen.contains(part), "the screen should show {part:?}:\n{screen}");
    }
}

#[test]
fn both_layouts_show_every_panel() {
    for (size, in_sync) in SIZES.into_iter().zip(["123", "1 2 3"]) {
        let screen = text(&cluster(3), size);
        assert_shows(&screen, &["● healthy", "http://127.0.0.1:9090", "★ active controller", ":9292", "p11", "q quit"]);
        assert_shows(&screen, &["acknowledged 52,000", "lost 0", "duplicated 0", "1,234", "100 ms", "█"]);
        assert_shows(&screen, &["01:01.250 ! the controller fenced node 3", &[in_sync; 12].join(" ")]);
    }
}

#[test]
fn a_failed_node_is_never_a_leader_or_the_controller() {
    for fault in [FaultReport::Killed, FaultReport::Paused, FaultReport::CutOff] {
        let mut state = cluster(3);
        state.nodes[1].fault = Some(fault);
        for (size, leaders, in_sync) in [(SIZES[0], "1 none 3", "1×3"), (SIZES[1], "node 1 │ none │ node 3", "1 × 3")]
        {
            let screen = text(&state, size);
            assert_shows(&screen, &[&fault.to_string(), "leads 0", "4 without a leader"]);
            assert_shows(&screen, &[&[leaders; 4].join(" "), &[in_sync; 12].join(" ")]);
            assert!(!screen.contains('★'), "{screen}");
        }
    }
}

#[test]
fn a_controller_without_a_majority_is_not_active() {
    let mut state = cluster(3);
    (state.nodes[0].fault, state.nodes[2].fault) = (Some(FaultReport::Killed), Some(FaultReport::CutOff));
    let screen = text(&state, SIZES[0]);
    assert!(screen.contains("quorum lost") && !screen.contains('★'), "{screen}");
}

#[test]
fn colour_can_be_turned_off() {
    let has_colour =
        |buffer: Buffer| buffer.content.iter().any(|cell| (cell.fg, cell.bg) != (Color::Reset, Color::Reset));
    assert_eq!([true, false].map(|wanted| has_colour(render(&cluster(3), wanted, SIZES[0]))), [true, false]);
}

#[test]
fn every_size_shows_the_help_or_says_that_it_is_too_small() {
    let state = LabState { shows_help: true, ..cluster(6) };
    for size in [(80, 24), (80, 60), (109, 37), (110, 38), (400, 24)] {
        assert_shows(&text(&state, size), &["Kill the node with SIGKILL", "q quit"]);
    }
    for size in [(79, 24), (80, 23)] {
        assert_shows(&text(&state, size), &["The terminal is too small"]);
    }
    assert_eq!(text(&state, (1, 1)), "T\n");
}
