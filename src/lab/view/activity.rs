//! Draws the latency graph, the record counts and the timeline.

use std::time::Duration;

use ratatui::layout::Rect;
use ratatui::style::Style;
use ratatui::text::{Line, Span};

use super::style::{BOLD, BORDER, Canvas, MUTED, highlight_nodes, node_style, take_columns, take_rows, tone_style};
use crate::base::counts::format_count;
use crate::lab::group::GROUP;
use crate::lab::state::{LabState, SAMPLE_INTERVAL, TimelineEntry, Tone};
use crate::lab::summary::format_pause;

/// The labels of the logarithmic latency axis, which starts at 1 ms.
const DECADES: [&str; 4] = ["10 ms", "100 ms", "1 s", "10 s"];
const BARS: [&str; 9] = [" ", "▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];

pub(super) fn draw_latency(state: &LabState, canvas: &mut Canvas<'_>, area: Rect) {
    let latest = state.samples.iter().rev().map(|sample| sample.latency).find(|latency| !latency.is_zero());
    let note = latest.map(|latency| Span::styled(format_latency(latency), tone_style(latency_tone(latency))));
    let mut axis = canvas.panel("Write latency", note.unwrap_or_default(), area);
    let labels = take_columns(&mut axis, 7);
    let height = axis.height.saturating_sub(1);
    let plot = take_rows(&mut axis, height);
    for (decade, label) in (1..).zip(DECADES) {
        let y = plot.bottom() - (height * decade).div_ceil(DECADES.len() as u16);
        canvas.buffer.set_string(labels.x, y, format!("{label:>6}"), MUTED);
    }
    let span = (SAMPLE_INTERVAL * u32::from(plot.width)).as_secs();
    canvas.buffer.set_string(labels.x, axis.y, format!("{:>6}", format!("-{span} s")), MUTED);
    canvas.buffer.set_string(axis.x, axis.y, "─".repeat(axis.width.into()), BORDER);

    let visible = state.samples.len().min(plot.width.into());
    let samples = state.samples.iter().skip(state.samples.len() - visible);
    for (x, sample) in (plot.right() - visible as u16..).zip(samples) {
        let decades = (sample.latency.as_secs_f64() * 1000.0).max(1.0).log10();
        let eighths = (decades / DECADES.len() as f64 * f64::from(height * 8)).round() as usize;
        let eighths = eighths.max(usize::from(!sample.latency.is_zero()));
        let style = tone_style(latency_tone(sample.latency));
        for (row, y) in (plot.y..plot.bottom()).rev().enumerate().take(eighths.div_ceil(8)) {
            canvas.buffer[(x, y)].set_symbol(BARS[(eighths - row * 8).min(8)]).set_style(style);
        }
        if let Some((node, fault)) = sample.fault {
            let label = format!("▲ {node} {fault} ");
            let room = usize::from(axis.right() - x);
            let label = if label.chars().count() <= room { &label } else { "▲" };
            canvas.buffer.set_string(x, axis.y, label, node_style(node));
        }
    }
}

fn latency_tone(latency: Duration) -> Tone {
    match latency.as_millis() {
        ..100 => Tone::Good,
        100..1000 => Tone::Warning,
        _ => Tone::Bad,
    }
}

fn format_latency(latency: Duration) -> String {
    match latency.as_millis() {
        ..10 => format!("{:.1} ms", latency.as_secs_f64() * 1000.0),
        millis @ 10..1000 => format!("{millis} ms"),
        _ => format_pause(latency),
    }
}

pub(super) fn draw_counts(state: &LabState, canvas: &mut Canvas<'_>, area: Rect) {
    let counts = &state.counts;
    let anomaly =
        |count: u64| (format_count(count), tone_style(if count == 0 { Tone::Good } else { Tone::Bad }).bold());
    let plain = |count: u64| (format_count(count), Style::new());
    let pause = if counts.failures == 0 { "-".to_owned() } else { format_pause(counts.longest_pause) };
    let members = counts.group_members;
    let lag = plain(counts.group_lag);
    let mut rows = vec![
        ("acknowledged".to_owned(), (format_count(counts.acknowledged), BOLD)),
        ("lost".to_owned(), anomaly(counts.lost)),
        ("duplicated".to_owned(), anomaly(counts.duplicated)),
    ];
    let pause = ("longest pause".to_owned(), (pause, BOLD));
    if canvas.is_large {
        rows.extend([
            ("in flight".to_owned(), plain(counts.in_flight)),
            ("timed out".to_owned(), plain(counts.failed)),
            Default::default(),
            ("failures".to_owned(), plain(counts.failures as u64)),
            pause,
            Default::default(),
            ("consumer group".to_owned(), (GROUP.to_owned(), Style::new())),
            ("members".to_owned(), plain(members as u64)),
            ("lag".to_owned(), lag),
        ]);
    } else {
        rows.extend([pause, (format!("lag of {members} consumers"), lag)]);
    }
    let inner = canvas.panel("Records", Span::default(), area);
    for ((label, (value, style)), row) in rows.into_iter().zip(inner.rows()) {
        canvas.draw(Span::styled(label, MUTED), row);
        canvas.draw(Span::styled(value, style).into_right_aligned_line(), row);
    }
}

pub(super) fn draw_timeline(state: &LabState, canvas: &mut Canvas<'_>, area: Rect) {
    let inner = canvas.panel("Timeline", Span::styled(format_time(state.now), MUTED), area);
    let hidden = state.events.len().saturating_sub(inner.height.into());
    canvas.lines(state.events.iter().skip(hidden).map(timeline_line), inner);
}

fn timeline_line(entry: &TimelineEntry) -> Line<'_> {
    let (symbol, text_style) = match entry.tone {
        Tone::Neutral => ("·", Style::new()),
        Tone::Good => ("✓", BOLD),
        Tone::Warning => ("!", Style::new()),
        Tone::Bad => ("✕", BOLD),
    };
    let time = Span::styled(format!("{}.{:03}", format_time(entry.at), entry.at.subsec_millis()), MUTED);
    let symbol = Span::styled(format!("  {symbol} "), tone_style(entry.tone).bold());
    [time, symbol].into_iter().chain(highlight_nodes(&entry.text, text_style)).collect()
}

fn format_time(time: Duration) -> String {
    format!("{:02}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}
