//! The results for buckets with very many objects: one table for each benchmark, with a column for each object count.

use std::fmt;
use std::time::Duration;

use serde_json::{Value, json};

use crate::report::spread;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Quantity {
    Time(Duration),
    Bytes(u64),
    Text(String),
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Time(time) if time.as_secs() == 0 => write!(f, "{} ms", time.as_millis()),
            Self::Time(time) => write!(f, "{:.1} s", time.as_secs_f64()),
            Self::Bytes(bytes) => write!(f, "{} MiB", bytes.div_ceil(1 << 20)),
            Self::Text(text) => f.write_str(text),
        }
    }
}

/// One cell of a table.
#[derive(Clone, Debug)]
pub struct Figure {
    pub benchmark: &'static str,
    pub objects: u64,
    pub name: String,
    pub quantity: Quantity,
}

/// The distinct values, in the order of their first occurrence.
fn distinct<T: PartialEq>(values: impl Iterator<Item = T>) -> Vec<T> {
    let mut all = Vec::new();
    for value in values {
        if !all.contains(&value) {
            all.push(value);
        }
    }
    all
}

/// The results as Markdown tables.
pub fn tables(figures: &[Figure]) -> String {
    let row = |first: &str, cells: Vec<String>| format!("| {first} | {} |\n", cells.join(" | "));
    let table = |benchmark: &str| {
        let figures = || figures.iter().filter(|figure| figure.benchmark == benchmark);
        let counts = distinct(figures().map(|figure| figure.objects));
        let mut out = row(benchmark, counts.iter().map(|count| spread(&[*count as f64], 0)).collect());
        out += &row("---", vec!["---".to_owned(); counts.len()]);
        for name in distinct(figures().map(|figure| &figure.name)) {
            let cell = |count: &u64| {
                let figure = figures().find(|figure| figure.name == *name && figure.objects == *count);
                figure.map_or_else(|| "-".to_owned(), |figure| figure.quantity.to_string())
            };
            out += &row(name, counts.iter().map(cell).collect());
        }
        out
    };
    distinct(figures.iter().map(|figure| figure.benchmark)).into_iter().map(table).collect::<Vec<_>>().join("\n")
}

/// The results as JSON.
pub fn json(figures: &[Figure]) -> Value {
    let one = |figure: &Figure| {
        let (unit, value) = match &figure.quantity {
            Quantity::Time(time) => ("seconds", json!(time.as_secs_f64())),
            Quantity::Bytes(bytes) => ("bytes", json!(bytes)),
            Quantity::Text(text) => ("text", json!(text)),
        };
        json!({"benchmark": figure.benchmark, "objects": figure.objects, "name": figure.name, unit: value})
    };
    figures.iter().map(one).collect()
}
