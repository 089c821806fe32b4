//! Turns measurements into the rows of the benchmark tables.

use serde::Serialize;
use test_server::Server;

use crate::{contenders::Contender, rounds::median};

/// One row of a table, on one server.
#[derive(Serialize)]
pub struct Figure {
    table: &'static str,
    server: String,
    row: String,
    value: f64,
    unit: &'static str,
    /// The ratio of this row to the first row of its table.
    ratio: Option<f64>,
    /// The interquartile range of the rounds, as a fraction of their median. It is `None` for a count, which has only
    /// one round.
    spread: Option<f64>,
    /// A breakdown of `value`, if one is available.
    parts: Vec<(&'static str, f64)>,
}

impl Figure {
    /// Returns a row whose value is the median of `rounds`.
    pub fn new(
        table: &'static str,
        server: &Server,
        row: impl Into<String>,
        rounds: &[f64],
        unit: &'static str,
    ) -> Self {
        // Strip the packager's suffix from the version.
        let version = server.version().split('-').next().unwrap_or_default();
        let server = format!("{} {version}", server.product());
        let value = median(rounds.iter().copied());
        Self { table, server, row: row.into(), value, unit, ratio: None, spread: spread(rounds), parts: Vec::new() }
    }

    pub fn parts(mut self, parts: impl Into<Vec<(&'static str, f64)>>) -> Self {
        self.parts = parts.into();
        self
    }
}

/// Compares each row with the first row, round by round. Each item of `rows` holds a row's title and the index of its
/// value within a round.
pub fn compare<'a>(
    table: &'static str,
    server: &Server,
    rows: impl IntoIterator<Item = (&'a str, usize)>,
    rounds: &[Vec<f64>],
    unit: &'static str,
) -> Vec<Figure> {
    let mut first = None;
    let figure = |(title, index): (&str, usize)| {
        let first = *first.get_or_insert(index);
        let values: Vec<_> = rounds.iter().map(|round| round[index]).collect();
        let ratios: Vec<_> = rounds.iter().map(|round| round[index] / round[first]).collect();
        let spread = spread(if index == first { &values } else { &ratios });
        Figure { ratio: Some(median(ratios.into_iter())), spread, ..Figure::new(table, server, title, &values, unit) }
    };
    rows.into_iter().map(figure).collect()
}

/// Times the contenders in interleaved rounds, and compares each with the first.
pub fn time(table: &'static str, server: &Server, contenders: &mut [Contender]) -> Vec<Figure> {
    let rounds = crate::rounds::interleaved(contenders);
    compare(table, server, contenders.iter().map(|contender| contender.title).zip(0..), &rounds, "µs")
}

fn spread(rounds: &[f64]) -> Option<f64> {
    let mut sorted = rounds.to_vec();
    sorted.sort_by(f64::total_cmp);
    let quartile = |number| sorted[sorted.len() * number / 4];
    (sorted.len() > 1).then(|| (quartile(3) - quartile(1)) / quartile(2))
}
