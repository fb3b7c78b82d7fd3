//! Draws the nodes and the grid of partitions.

use ratatui::layout::{Margin, Rect};
use ratatui::style::Style;
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, BorderType};

use super::style::{BOLD, BORDER, Canvas, MUTED, node_style, take_columns, take_rows, tone_style};
use crate::client::PartitionView;
use crate::lab::load::MIN_ISR;
use crate::lab::state::{LabState, NodeState, NodeStatus, Tone};

/// The width from which a node's card has room for complete labels.
const WIDE_CARD: u16 = 24;

pub(super) fn draw_nodes(state: &LabState, canvas: &mut Canvas<'_>, mut area: Rect) {
    for (position, node) in state.nodes.iter().enumerate() {
        let width = area.width / (state.nodes.len() - position) as u16;
        draw_node(state, node, canvas, take_columns(&mut area, width));
    }
}

fn draw_node(state: &LabState, node: &NodeStatus, canvas: &mut Canvas<'_>, area: Rect) {
    let colour = node_style(node.id);
    let is_wide = area.width >= WIDE_CARD;
    let (border, title) = match state.selected == Some(node.id) {
        true => (BorderType::Thick, colour.bold().reversed()),
        false => (BorderType::Rounded, colour.bold()),
    };
    let block = Block::bordered()
        .border_type(border)
        .border_style(if node.fault.is_some() { BORDER } else { colour })
        .title(Span::styled(format!(" node {} ", node.id), title));
    let inner = block.inner(area).inner(Margin::new(u16::from(area.width > 14), 0));
    canvas.draw(block, area);

    let role = match (state.controller() == Some(node.id), state.voters.contains(&node.id), is_wide) {
        (true, _, true) => Span::styled("★ active controller", BOLD),
        (true, _, false) => Span::styled("★ active", BOLD),
        (false, true, true) => Span::styled("broker, voter", MUTED),
        (false, true, false) => Span::styled("voter", MUTED),
        (false, false, _) => Span::styled("broker", MUTED),
    };
    let led = state.led_by(node.id);
    let mut leads = Line::styled(format!("leads {led}"), if led == 0 { MUTED } else { Style::new() });
    if is_wide {
        leads.push_span(Span::styled(format!(" {}", "■".repeat(led)), colour));
    }
    let address = |label: &'static str, address: &str| Line::styled(format!("{label} {address}"), MUTED);
    let lines =
        [state_line(node, is_wide), role.into(), leads, address("kafka", &node.kafka), address("admin", &node.admin)];
    canvas.lines(lines, inner);
    if is_wide && !canvas.is_large {
        let port = node.kafka.rfind(':').map_or("", |colon| &node.kafka[colon..]);
        let label = Span::styled(format!(" {port} "), MUTED).into_right_aligned_line();
        canvas.draw(label, Rect { y: area.bottom() - 1, height: 1, ..inner });
    }
}

fn state_line(node: &NodeStatus, is_wide: bool) -> Line<'static> {
    let (symbol, word, tone) = match node.state() {
        NodeState::Running => ("●", "running", Tone::Good),
        NodeState::Starting => ("○", "starting", Tone::Warning),
        NodeState::Killed => ("✕", "killed", Tone::Bad),
        NodeState::Paused => ("‖", "paused", Tone::Bad),
        NodeState::CutOff => ("⊘", "cut off", Tone::Bad),
    };
    let flag = node.is_draining.then_some("drained").or(node.is_fenced.then_some("fenced"));
    let remark = node.operation.map(|operation| operation.label()).or(flag);
    let style = tone_style(tone).bold();
    match remark {
        Some(remark) if is_wide => {
            let remark = Span::styled(format!(", {remark}"), tone_style(Tone::Warning));
            Line::from_iter([Span::styled(format!("{symbol} {word}"), style), remark])
        }
        Some(remark) if tone == Tone::Good => Line::styled(format!("{symbol} {remark}"), tone_style(Tone::Warning)),
        _ => Line::styled(format!("{symbol} {word}"), style),
    }
}

pub(super) fn draw_partitions(state: &LabState, canvas: &mut Canvas<'_>, area: Rect) {
    let leaderless = state.partitions.iter().filter(|partition| state.leader(partition).is_none()).count();
    let note = match (leaderless, state.under_replicated()) {
        (0, 0) => Span::styled("all replicas in sync", MUTED),
        (0, count) => Span::styled(format!("{count} under-replicated"), tone_style(Tone::Warning)),
        (count, _) => Span::styled(format!("{count} without a leader"), tone_style(Tone::Bad).bold()),
    };
    let mut inner = canvas.panel("Partitions", note, area);
    let mut labels = take_columns(&mut inner, 7);
    let tile_height = inner.height.saturating_sub(2);
    take_rows(&mut labels, 1 + tile_height / 2);
    canvas.draw(Line::styled("leader", MUTED), take_rows(&mut labels, tile_height.div_ceil(2)));
    canvas.draw(Line::styled("in sync", MUTED), labels);
    // In the compact layout, the last tile uses the panel's margin.
    inner.width += u16::from(!canvas.is_large);
    let width = inner.width / state.partitions.len().max(1) as u16;
    let indent = (inner.width - width * state.partitions.len() as u16) / 2;
    take_columns(&mut inner, indent);
    for (index, partition) in state.partitions.iter().enumerate() {
        let mut column = take_columns(&mut inner, width);
        take_columns(&mut column, 1);
        canvas.draw(Line::styled(format!("p{index}"), MUTED).centered(), take_rows(&mut column, 1));
        let tile = take_rows(&mut column, tile_height);
        let (name, style) = match state.leader(partition) {
            Some(leader) if tile.width >= 8 => (format!("node {leader}"), node_style(leader).reversed()),
            Some(leader) => (leader.to_string(), node_style(leader).reversed()),
            None => ("none".to_owned(), tone_style(Tone::Bad)),
        };
        canvas.buffer.set_style(tile, style.bold());
        if state.leader(partition).is_none() && tile.height >= 3 {
            canvas.draw(Block::bordered().border_type(BorderType::Rounded), tile);
        }
        canvas.draw(Line::raw(name).centered(), Rect { y: tile.y + tile.height / 2, height: 1, ..tile });
        canvas.draw(isr_line(state, partition, column.width).centered(), column);
    }
}

/// Lists the replicas of a partition: the node's id if it is in sync, and otherwise a cross.
fn isr_line(state: &LabState, partition: &PartitionView, width: u16) -> Line<'static> {
    let mut replicas = partition.replicas.clone();
    replicas.sort_unstable();
    let in_sync = replicas.iter().filter(|node| state.is_in_sync(partition, **node)).count();
    let missing = if in_sync < MIN_ISR as usize { tone_style(Tone::Bad).bold() } else { MUTED };
    let gap = if replicas.len() * 2 < usize::from(width) { " " } else { "" };
    let spans = replicas.into_iter().flat_map(|node| match state.is_in_sync(partition, node) {
        true => [Span::raw(gap), Span::styled(node.to_string(), node_style(node))],
        false => [Span::raw(gap), Span::styled("×", missing)],
    });
    spans.skip(1).collect()
}
