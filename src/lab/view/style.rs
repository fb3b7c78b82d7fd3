//! The colours and drawing helpers that the panels share.
//!
//! The view never sets a background, and its colours have a medium brightness, so it suits dark and light terminals.
//! Every state also has its own symbol or word, so the view is readable without colour.

use ratatui::buffer::Buffer;
use ratatui::layout::{Margin, Rect};
use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, BorderType, Borders, Widget};

use crate::base::ids::NodeId;
use crate::lab::state::Tone;

/// Blue, orange, green, purple, pink and teal, in the same order as in the web console.
const NODE_COLOURS: [u8; 6] = [33, 208, 35, 135, 205, 37];

pub(super) const MUTED: Style = Style::new().fg(Color::Indexed(244));
pub(super) const BORDER: Style = Style::new().fg(Color::Indexed(242));
pub(super) const BOLD: Style = Style::new().bold();

pub(super) fn node_style(node: NodeId) -> Style {
    Style::new().fg(Color::Indexed(NODE_COLOURS[(node.0 - 1).rem_euclid(NODE_COLOURS.len() as i32) as usize]))
}

pub(super) fn tone_style(tone: Tone) -> Style {
    match tone {
        Tone::Neutral => Style::new(),
        Tone::Good => Style::new().fg(Color::Indexed(35)),
        Tone::Warning => Style::new().fg(Color::Indexed(172)),
        Tone::Bad => Style::new().fg(Color::Indexed(203)),
    }
}

/// Splits a text into spans, in which each "node N" has the colour of that node.
pub(super) fn highlight_nodes(mut text: &str, style: Style) -> Vec<Span<'_>> {
    const PREFIX: &str = "node ";
    let mut spans = Vec::new();
    while let Some(start) = text.find(PREFIX) {
        let number = &text[start + PREFIX.len()..];
        let digits = number.bytes().take_while(u8::is_ascii_digit).count();
        let name_style = number[..digits].parse().map_or(style, |id| node_style(NodeId(id)).bold());
        let end = start + PREFIX.len() + digits;
        spans.extend([Span::styled(&text[..start], style), Span::styled(&text[start..end], name_style)]);
        text = &text[end..];
    }
    spans.push(Span::styled(text, style));
    spans
}

/// Removes up to `height` rows from the top of `area`, and returns them.
pub(super) fn take_rows(area: &mut Rect, height: u16) -> Rect {
    let taken = Rect { height: height.min(area.height), ..*area };
    (area.y, area.height) = (taken.bottom(), area.height - taken.height);
    taken
}

/// Removes up to `width` columns from the left of `area`, and returns them.
pub(super) fn take_columns(area: &mut Rect, width: u16) -> Rect {
    let taken = Rect { width: width.min(area.width), ..*area };
    (area.x, area.width) = (taken.right(), area.width - taken.width);
    taken
}

/// A buffer to draw on, and the density that suits its size.
pub(super) struct Canvas<'a> {
    pub(super) buffer: &'a mut Buffer,
    /// Whether there is room for frames around the panels, and for more details.
    pub(super) is_large: bool,
}

impl Canvas<'_> {
    pub(super) fn draw(&mut self, widget: impl Widget, area: Rect) {
        widget.render(area, self.buffer);
    }

    /// Draws one line on each row of `area`, and omits the lines that do not fit.
    pub(super) fn lines<'l>(&mut self, lines: impl IntoIterator<Item = Line<'l>>, area: Rect) {
        for (line, row) in lines.into_iter().zip(area.rows()) {
            self.draw(line, row);
        }
    }

    /// Draws the frame of a panel, with a title on the left and a note on the right. Returns the area inside it.
    pub(super) fn panel(&mut self, title: &str, note: Span<'_>, area: Rect) -> Rect {
        let borders = if self.is_large { Borders::ALL } else { Borders::TOP };
        let mut block = Block::new().borders(borders).border_type(BorderType::Rounded).border_style(BORDER);
        block =
            block.title(Line::from_iter([Span::raw("─"), Span::styled(format!(" {title} "), BOLD.fg(Color::Reset))]));
        if !note.content.is_empty() {
            block = block.title(Line::from_iter([" ".into(), note, " ─".into()]).right_aligned());
        }
        let inner = block.inner(area).inner(Margin::new(1, 0));
        self.draw(block, area);
        inner
    }
}
