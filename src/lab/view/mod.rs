//! Draws a [`LabState`] as a full-screen view. The functions here perform no I/O.

mod activity;
mod cluster;
mod style;
#[cfg(test)]
mod tests;

use ratatui::buffer::Buffer;
use ratatui::layout::{Margin, Rect};
use ratatui::style::Color;
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, BorderType, Clear, Paragraph, Wrap};

use self::style::{BOLD, Canvas, MUTED, highlight_nodes, take_columns, take_rows, tone_style};
use super::state::{LabState, NodeState, NodeStatus, Tone};
use super::summary::format_pause;

/// The smallest supported terminal, and the smallest one that gets the large layout, in columns and rows.
const MIN_SIZE: (u16, u16) = (80, 24);
const LARGE_SIZE: (u16, u16) = (110, 38);

const HELP: [(&str, &str); 11] = [
    ("1-9 ←→", "Select a node"),
    ("k", "Kill the node with SIGKILL"),
    ("r", "Restart the killed node"),
    ("p", "Pause the node with SIGSTOP, or resume it"),
    ("c", "Cut the node off from the network, or reconnect it"),
    ("d", "Drain the node, or undo the drain"),
    ("a", "Add a node and move partitions to it"),
    ("x", "Remove the node from the cluster"),
    ("w", "Wipe the disk of the killed node"),
    ("m", "Restart the killed node at a new address"),
    ("q", "Quit, read all records back and print a summary"),
];

pub(super) fn draw(state: &LabState, has_colour: bool, buffer: &mut Buffer) {
    let area = buffer.area;
    let fits = |(width, height)| area.width >= width && area.height >= height;
    let mut canvas = Canvas { buffer, is_large: fits(LARGE_SIZE) };
    if fits(MIN_SIZE) {
        draw_panels(state, &mut canvas, area);
    } else {
        let text = format!(
            "The terminal is too small: {}x{}. The lab needs {}x{}. Enlarge the window, or press q to quit.",
            area.width, area.height, MIN_SIZE.0, MIN_SIZE.1
        );
        canvas.draw(Paragraph::new(text).wrap(Wrap { trim: true }), area);
    }
    if !has_colour {
        buffer.content.iter_mut().for_each(|cell| cell.fg = Color::Reset);
    }
}

fn draw_panels(state: &LabState, canvas: &mut Canvas<'_>, screen: Rect) {
    let is_large = canvas.is_large;
    let mut area = screen.inner(Margin::new(u16::from(is_large), 0));
    draw_header(state, canvas, take_rows(&mut area, if is_large { 2 } else { 1 }));
    cluster::draw_nodes(state, canvas, take_rows(&mut area, if is_large { 7 } else { 5 }));
    cluster::draw_partitions(state, canvas, take_rows(&mut area, if is_large { 7 } else { 4 }));

    // The graph has a whole number of rows for each of its four decades.
    let graph_height = if is_large {
        15
    } else if area.height >= 20 {
        10
    } else {
        6
    };
    let mut counts = take_rows(&mut area, graph_height);
    let graph_width = counts.width - if is_large { 34 } else { 28 };
    activity::draw_latency(state, canvas, take_columns(&mut counts, graph_width));
    take_columns(&mut counts, u16::from(!is_large));
    activity::draw_counts(state, canvas, counts);

    let timeline_height = area.height - 2;
    activity::draw_timeline(state, canvas, take_rows(&mut area, timeline_height));
    let footer = area.inner(Margin::new(1, 0));
    canvas.lines([message_line(state), key_line(state, footer.width)], footer);
    if state.shows_help {
        draw_help(canvas, screen);
    }
}

fn draw_header(state: &LabState, canvas: &mut Canvas<'_>, area: Rect) {
    let (tone, health) = match state.paused_since {
        _ if !state.has_quorum() => (Tone::Bad, "✕ quorum lost, writes paused".to_owned()),
        Some(since) => (Tone::Bad, format!("✕ writes paused for {}", format_pause(state.now.saturating_sub(since)))),
        None if state.controller().is_none() => (Tone::Warning, "! no active controller".to_owned()),
        None if state.under_replicated() > 0 || state.nodes.iter().any(|node| node.fault.is_some()) => {
            (Tone::Warning, "! degraded, accepting writes".to_owned())
        }
        None => (Tone::Good, "● healthy".to_owned()),
    };
    let name = Span::styled(" dohle lab ", BOLD.reversed());
    canvas.draw(Line::from_iter([name, "  ".into(), Span::styled(health, tone_style(tone).bold())]), area);
    let url = Span::styled(state.console_url.as_str(), BOLD.underlined());
    canvas.draw(Line::from_iter([Span::styled("web console ", MUTED), url, " ".into()]).right_aligned(), area);
}

/// Returns the reason why an action failed, or otherwise a suggestion for the next key.
fn message_line(state: &LabState) -> Line<'_> {
    if let Some(warning) = &state.warning {
        return Line::from(highlight_nodes(warning, tone_style(Tone::Warning).bold()));
    }
    let hint = match state.selected_node().map(NodeStatus::state) {
        Some(NodeState::Killed) => "Press r to restart the selected node, or w to wipe its disk first.",
        Some(NodeState::Paused) => "Press p to resume the selected node.",
        Some(NodeState::CutOff) => "Press c to reconnect the selected node.",
        _ if !state.has_quorum() => "Writes need a majority of the voters. Select a failed node and restore it.",
        _ => "Select a node with a digit or an arrow key, then press k to kill it.",
    };
    Line::styled(hint, MUTED.italic())
}

/// Lists the keys. The less important ones are left out if `width` is too small.
fn key_line(state: &LabState, width: u16) -> Line<'static> {
    let node = state.selected_node();
    let is = |state| node.is_some_and(|node| node.state() == state);
    let keys = [
        (1, "←→", "select"),
        (0, "k", "kill"),
        (0, "r", "restart"),
        (0, "p", if is(NodeState::Paused) { "resume" } else { "pause" }),
        (0, "c", if is(NodeState::CutOff) { "reconnect" } else { "cut off" }),
        (0, "d", if node.is_some_and(NodeStatus::is_drained) { "undrain" } else { "drain" }),
        (0, "a", "add"),
        (2, "x", "remove"),
        (2, "w", "wipe"),
        (2, "m", "move"),
        (0, "?", "help"),
        (0, "q", "quit"),
    ];
    let line = |detail: u8, gap: &str| -> Line<'static> {
        let shown = keys.iter().filter(|(level, ..)| *level <= detail);
        let spans = |(_, key, label): &(u8, &'static str, &str)| {
            [Span::raw(gap.to_owned()), Span::styled(*key, BOLD), Span::styled(format!(" {label}"), MUTED)]
        };
        shown.flat_map(spans).skip(1).collect()
    };
    let mut lines = [2, 1, 0].into_iter().map(|detail| line(detail, "   "));
    lines.find(|line| line.width() <= width.into()).unwrap_or_else(|| line(0, "  "))
}

fn draw_help(canvas: &mut Canvas<'_>, screen: Rect) {
    let key =
        |(key, text): (&str, &'static str)| Line::from_iter([Span::styled(format!("{key:>6}  "), BOLD), text.into()]);
    let notes = [
        "",
        "The lab writes with acks=all, and checks that every",
        "acknowledged record is read exactly once and in order.",
    ];
    let lines: Vec<Line<'_>> = HELP.into_iter().map(key).chain(notes.map(|note| Line::styled(note, MUTED))).collect();
    let width = 66;
    let height = lines.len() as u16 + 4;
    let area = Rect::new((screen.width - width) / 2, (screen.height - height) / 2, width, height);
    canvas.buffer.set_style(screen, MUTED.not_bold().not_reversed());
    canvas.draw(Clear, area);
    let block = Block::bordered().border_type(BorderType::Rounded).title(Span::styled(" Keys ", BOLD));
    canvas.draw(block.title_bottom(Span::styled(" Esc closes this help ", MUTED).into_right_aligned_line()), area);
    canvas.lines(lines, area.inner(Margin::new(3, 2)));
}
