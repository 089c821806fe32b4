//! Lays out the screen of `top` and tracks the scroll position. This module does no I/O.

use crossterm::event::KeyCode;
use diesel_named_lock::operator::GroupedLocks;
use unicode_width::UnicodeWidthChar;

use super::poller::PollResult;
use crate::{
    lock_rows::{HEADER, is_holder_row, merge_exclusive_runs, rows, waiter_count},
    output::escape_control_chars,
};

/// The number of lines that don't scroll: the summary, the table header, and the status line at the bottom.
const FIXED_LINES: usize = 3;

pub struct Screen {
    rows: Vec<[String; 7]>,
    summary: String,
    /// The reason why `rows` is out of date, or `None` if it is current.
    error: Option<String>,
    /// The index of the first visible row.
    scroll_offset: usize,
    /// The number of rows that fit on the screen.
    page_size: usize,
}

/// One line of the screen, truncated or padded to the screen's width.
pub struct Line {
    pub text: String,
    pub is_bold: bool,
    pub is_reversed: bool,
}

impl Screen {
    pub fn new(listing: GroupedLocks) -> Self {
        let mut screen = Self { rows: Vec::new(), summary: String::new(), error: None, scroll_offset: 0, page_size: 1 };
        screen.update(Ok(listing));
        screen
    }

    pub fn update(&mut self, result: PollResult) {
        match result.map(merge_exclusive_runs) {
            Ok(listing) => {
                let lock_waiters = listing.locks.iter().map(|lock| lock.waiters.len()).sum::<usize>();
                let family_waiters = listing.families.iter().map(waiter_count).sum::<usize>();
                let locks = listing.locks.len() + listing.families.len();
                let waiting = listing.unassigned_waiters.len() + lock_waiters + family_waiters;
                self.summary = format!("named locks: {locks}, waiting sessions: {waiting}");
                self.rows = rows(&listing).into_iter().map(|row| row.map(|cell| escape_control_chars(&cell))).collect();
                self.error = None;
            }
            Err(why) => self.error = Some(escape_control_chars(&why)),
        }
    }

    pub fn is_up_to_date(&self) -> bool {
        self.error.is_none()
    }

    pub fn scroll(&mut self, key: KeyCode) {
        let scroll_offset = match key {
            KeyCode::Down => self.scroll_offset + 1,
            KeyCode::Up => self.scroll_offset.saturating_sub(1),
            KeyCode::PageDown => self.scroll_offset + self.page_size,
            KeyCode::PageUp => self.scroll_offset.saturating_sub(self.page_size),
            KeyCode::Home => 0,
            KeyCode::End => usize::MAX,
            _ => self.scroll_offset,
        };
        self.scroll_offset = scroll_offset.min(self.max_scroll_offset());
    }

    /// Returns the scroll offset at which the last row is at the bottom of the screen.
    fn max_scroll_offset(&self) -> usize {
        self.rows.len().saturating_sub(self.page_size)
    }

    pub fn lines(&mut self, columns: usize, lines: usize) -> Vec<Line> {
        self.page_size = lines.saturating_sub(FIXED_LINES).max(1);
        // Clamp the offset, because the window may have been resized or the list may have shrunk since the last redraw.
        self.scroll_offset = self.scroll_offset.min(self.max_scroll_offset());
        let visible_rows = self.rows.iter().skip(self.scroll_offset).take(self.page_size);
        let below = self.rows.len() - self.scroll_offset - visible_rows.len();

        let top = self.error.as_ref().map_or_else(|| self.summary.clone(), |why| format!("NOT UP TO DATE: {why}"));
        let mut bottom = vec!["q quits".to_owned()];
        bottom.extend((self.scroll_offset > 0).then(|| format!("{} above", self.scroll_offset)));
        bottom.extend((below > 0).then(|| format!("{below} more")));

        let longest_name = self.rows.iter().map(|cells| width(&cells[0])).max().unwrap_or(0);
        let mut screen = vec![line(&top, columns), reversed(line(&row_text(HEADER, columns, longest_name), columns))];
        screen.extend(visible_rows.map(|cells| {
            let text = row_text(cells.each_ref().map(String::as_str), columns, longest_name);
            Line { is_bold: is_holder_row(cells), ..line(&text, columns) }
        }));
        screen.resize_with(self.page_size + 2, || line("", columns));
        screen.push(reversed(line(&bottom.join("  "), columns)));
        screen
    }
}

/// Formats one row for a screen that is `columns` wide. `longest_name` is the width of the longest lock name. The first
/// column grows to that width if possible, because the user needs the complete name for `break`.
fn row_text(cells: [&str; 7], columns: usize, longest_name: usize) -> String {
    // On a narrow screen, drop the columns USER and HOST to leave more room for the lock names.
    let (user, host) = (if columns < 80 { 0 } else { 12 }, if columns < 100 { 0 } else { 16 });
    let middle_widths = [9, 8, user, host, 6];
    let gaps = cells.len() - 1;
    let rest = columns.saturating_sub(middle_widths.iter().sum::<usize>() + gaps);
    let lock = longest_name.clamp(rest / 2, rest);
    let widths = std::iter::once(lock).chain(middle_widths).chain([rest - lock]);
    cells.iter().zip(widths).map(|(cell, width)| fit_to_width(cell, width)).collect::<Vec<_>>().join(" ")
}

fn line(text: &str, columns: usize) -> Line {
    Line { text: fit_to_width(text, columns), is_bold: false, is_reversed: false }
}

fn reversed(line: Line) -> Line {
    Line { is_reversed: true, ..line }
}

fn width(text: &str) -> usize {
    text.chars().filter_map(UnicodeWidthChar::width).sum()
}

/// Truncates `text` or pads it with spaces, so that it fills exactly `columns` terminal columns. A character can be
/// zero, one or two columns wide.
fn fit_to_width(text: &str, columns: usize) -> String {
    let mut left = columns;
    let fits = |c: &char| match left.checked_sub(c.width().unwrap_or(0)) {
        Some(rest) => {
            left = rest;
            true
        }
        None => false,
    };
    let mut cut: String = text.chars().take_while(fits).collect();
    cut.extend(std::iter::repeat_n(' ', left));
    cut
}
