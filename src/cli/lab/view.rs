//! Renders the lab's live view as a page of text that is redrawn in place with ANSI escape codes.

use std::collections::BTreeSet;

use super::load::{Load, MIN_ISR, REPLICAS};
use super::processes::LabNodes;
use super::report::format_seconds;
use crate::base::ids::NodeId;
use crate::client::{PartitionView, TopicView};

/// The terminal state needed to draw a page over the previous one.
#[derive(Default)]
pub(super) struct LiveView {
    lines_shown: usize,
}

impl LiveView {
    /// Returns the escape codes and text that replace the previous page with `page`.
    pub(super) fn draw(&mut self, page: &str) -> String {
        let cursor_up = match self.lines_shown {
            0 => String::new(),
            lines => format!("\x1b[{lines}A"),
        };
        self.lines_shown = page.lines().count();
        let lines = page.lines().map(|line| format!("{line}\x1b[K\n"));
        cursor_up + &lines.collect::<String>() + "\x1b[J"
    }

    /// Records that the user typed a line, so that the next redraw moves the cursor up by one more row.
    pub(super) fn on_typed(&mut self) {
        self.lines_shown += 1;
    }
}

/// The command summary at the bottom of the view. It must fit in 80 columns.
const COMMAND_HELP: &str = "2 kill/restart node 2, -2 remove, w2 wipe, m2 move, + add, q quit (then Enter)";

/// Renders the node table, the partition table, the record counts and the status message.
pub(super) fn render_page(nodes: &LabNodes, load: &Load, message: &str) -> String {
    let view = load.view();
    let mut page = render_nodes(nodes, view.as_ref());
    page += &render_partitions(view.as_ref());
    page += &render_counts(load);
    page += &format!("\n{message}\n{COMMAND_HELP}\n");
    page
}

fn render_nodes(nodes: &LabNodes, view: Option<&TopicView>) -> String {
    let partitions = || view.into_iter().flat_map(|view| view.partitions.values());
    let mut table = "\nnode  state    leads  in sync  bootstrap        admin\n".to_owned();
    for ((node, kafka), admin) in nodes.ids().into_iter().zip(nodes.bootstrap()).zip(nodes.admin()) {
        let state = if nodes.is_running(node) { "running" } else { "killed" };
        let leads = partitions().filter(|partition| partition.leader == Some(node)).count();
        let in_sync = partitions().filter(|partition| partition.isr.contains(&node)).count();
        table += &format!("{:>4}  {state:<7}  {leads:>5}  {in_sync:>7}  {kafka}  {admin}\n", node.0);
    }
    table
}

/// Renders the partitions in two columns, so that the page fits an 80x24 terminal.
fn render_partitions(view: Option<&TopicView>) -> String {
    let mut cells = vec!["partition leader epoch in sync".to_owned(); 2];
    for (index, partition) in view.into_iter().flat_map(|view| &view.partitions) {
        let leader = partition.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
        cells.push(format!("{:>9} {leader:>6} {:>5} {}", index.0, partition.epoch.0, format_isr(partition)));
    }
    let rows = cells.chunks(2).map(|row| format!("{:<40}{}\n", row[0], row[1..].concat()));
    format!("\n{}", rows.collect::<String>())
}

/// Formats a partition's ISR, with a remark if a replica is missing or writes are blocked.
fn format_isr(partition: &PartitionView) -> String {
    let nodes: BTreeSet<NodeId> = partition.isr.iter().copied().collect();
    let nodes: Vec<String> = nodes.into_iter().map(|node| node.to_string()).collect();
    let remark = match nodes.len() {
        count if count < MIN_ISR as usize => "  no writes",
        count if count < REPLICAS as usize => "  one missing",
        _ => "",
    };
    nodes.join(",") + remark
}

fn render_counts(load: &Load) -> String {
    let state = load.recorder().lock();
    let (checker, timeline) = (&state.checker, &state.timeline);
    let gap = match (timeline.is_in_outage(), timeline.gaps().last()) {
        (true, _) => "ongoing (writes need 2 of the 3 controllers up and not wiped)".to_owned(),
        (false, Some(gap)) => format_seconds(*gap),
        (false, None) => "none yet".to_owned(),
    };
    let mut text = format!(
        "\nsent {}  acknowledged {}  failed {}\nlost {}  duplicated {}  reordered {}\nlast failover: {gap}\n",
        checker.writes.sent(),
        checker.writes.acked(),
        checker.writes.failed(),
        checker.lost(),
        checker.reads.duplicated(),
        checker.reads.reordered(),
    );
    if let Some(error) = &state.read_error {
        text += &format!("consumer error: {error}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_drawn_over_the_previous_one() {
        let mut view = LiveView::default();
        assert_eq!(view.draw("a\nb\n"), "a\x1b[K\nb\x1b[K\n\x1b[J");
        assert!(view.draw("c\n").starts_with("\x1b[2Ac"));
        view.on_typed();
        let redraw = view.draw("d\n");
        assert!(redraw.starts_with("\x1b[2Ad"), "a redraw should overwrite the old page and the line of user input");
    }
}
