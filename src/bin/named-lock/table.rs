//! Formats plain-text tables.

use unicode_width::UnicodeWidthStr;

use crate::output::escape_control_chars;

/// Formats a table in which each column is as wide as its widest cell. The cells are escaped, and lines have no
/// trailing spaces.
pub fn table<const N: usize>(header: [&str; N], rows: &[[String; N]]) -> String {
    let rows: Vec<[String; N]> = rows.iter().map(|row| row.each_ref().map(|cell| escape_control_chars(cell))).collect();
    let mut widths = header.map(str::len);
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.width());
        }
    }
    let line = |cells: [&str; N]| {
        let padded = cells
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell}{}", " ".repeat(width - cell.width())))
            .collect::<Vec<_>>();
        format!("{}\n", padded.join("  ").trim_end())
    };
    std::iter::once(line(header)).chain(rows.iter().map(|row| line(row.each_ref().map(String::as_str)))).collect()
}
