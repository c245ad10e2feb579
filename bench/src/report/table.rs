//! The table: one row for each figure, with the values of the peer and Quorate, and the target.
//!
//! Invariants:
//! - The columns of the Markdown are also aligned as plain text.

use crate::comparison::Comparison;
use crate::figures::Figures;
use crate::stage::Subject;
use crate::targets::{self, Target};

/// The first columns are text, and the others are numbers.
const TEXT_COLUMNS: usize = 2;

/// The table, and a line with the number of targets met.
pub fn of(figures: &Figures, comparison: Comparison, against_earlier: bool) -> String {
    let mut lines = vec![head(comparison, against_earlier)];
    let (mut met, mut missed) = (0, 0);
    let mut work = "";
    for row in figures.rows() {
        let target = if against_earlier { targets::against_earlier(row) } else { targets::of(row, comparison) };
        let verdict = target.map(|target| target.is_met(row));
        met += usize::from(verdict == Some(Some(true)));
        missed += usize::from(verdict == Some(Some(false)));
        let name = if row.work == work { String::new() } else { row.work.clone() };
        let mut line = vec![name, row.metric.label().to_owned()];
        for &(subject, _) in comparison.columns() {
            line.push(row.summary(subject).map_or("–".to_owned(), shown));
            if subject != Subject::Peer {
                line.push(row.ratio(subject).map_or("–".to_owned(), |ratio| format!("{ratio:.2}")));
            }
        }
        let verdict = match verdict {
            Some(Some(true)) => "met",
            Some(Some(false)) => "missed",
            Some(None) => "not measured",
            None => "",
        };
        line.extend([target.map(Target::shown).unwrap_or_default(), verdict.to_owned()]);
        lines.push(line);
        work = &row.work;
    }
    format!("{}\nTargets: {met} met, {missed} missed.\n", aligned(&lines))
}

fn head(comparison: Comparison, against_earlier: bool) -> Vec<String> {
    let mut head = vec!["work", "figure"];
    for &(subject, heading) in comparison.columns() {
        head.push(if against_earlier && subject == Subject::Peer { "earlier Quorate" } else { heading });
        head.extend((subject != Subject::Peer).then_some("×"));
    }
    head.into_iter().chain(["target", ""]).map(str::to_owned).collect()
}

/// Formats a value with three significant digits. Large values have all digits before the point, in groups of three.
fn shown(value: f64) -> String {
    if value >= 1_000.0 {
        let whole = format!("{value:.0}");
        let head = whole.len() % 3;
        let groups = whole.as_bytes()[head..].chunks(3).map(|group| String::from_utf8_lossy(group).into_owned());
        let first = (head > 0).then(|| whole[..head].to_owned());
        return first.into_iter().chain(groups).collect::<Vec<_>>().join(" ");
    }
    match value {
        0.0 => "0".to_owned(),
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value => format!("{value:.2}"),
    }
}

fn aligned(lines: &[Vec<String>]) -> String {
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0).max(3);
    let widths: Vec<usize> = (0..lines[0].len()).map(width).collect();
    let mut text = String::new();
    for (number, line) in lines.iter().enumerate() {
        for (column, cell) in line.iter().enumerate() {
            let width = widths[column];
            let cell = if column < TEXT_COLUMNS { format!("{cell:<width$}") } else { format!("{cell:>width$}") };
            text.extend(["| ", &cell, " "]);
        }
        text.push_str("|\n");
        if number == 0 {
            for (column, width) in widths.iter().enumerate() {
                let dashes = "-".repeat(width + 1);
                text.extend(["|", &dashes, if column < TEXT_COLUMNS { "-" } else { ":" }]);
            }
            text.push_str("|\n");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::Metric;

    #[test]
    fn values_have_three_significant_digits() {
        let seen = [0.0, 0.123, 12.34, 123.4, 1_234.0, 12_345.0, 123_456.7, 1_234_567.0].map(shown);
        assert_eq!(seen, ["0", "0.12", "12.3", "123", "1 234", "12 345", "123 457", "1 234 567"]);
    }

    #[test]
    fn a_row_has_ratios_and_a_verdict() {
        let mut figures = Figures::default();
        for (subject, rate, cpu) in [
            (Subject::Peer, 8_000.0, 200.0),
            (Subject::QuorateSameClient, 20_000.0, 100.0),
            (Subject::QuorateNative, 40_000.0, 50.0),
        ] {
            figures.add("put-64", Metric::Rate, subject, rate);
            figures.add("put-64", Metric::Cpu, subject, cpu);
        }
        let table = of(&figures, Comparison::Etcd, false);
        let lines: Vec<String> = table.lines().map(|l| l.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines[2], "| put-64 | a second | 8 000 | 20 000 | 2.50 | 40 000 | 5.00 | ≥ 2.1× | met |");
        assert_eq!(lines[3], "| | server CPU, µs each | 200 | 100 | 0.50 | 50.0 | 0.25 | | |");
        assert_eq!(lines.last().unwrap(), "Targets: 1 met, 0 missed.");
        let widths: Vec<_> = table.lines().take(4).map(|line| line.chars().count()).collect();
        assert!(widths.iter().all(|width| *width == widths[0]), "columns line up: {table}");
        let table = of(&figures, Comparison::Secured, false);
        assert!(table.contains("TLS and users") && table.contains("≥ 0.85×"), "{table}");
        let table = of(&figures, Comparison::ZooKeeper, true);
        assert!(table.contains("earlier Quorate") && table.contains("≥ 1×"), "{table}");
        let table = of(&figures, Comparison::ZooKeeper, false).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(table.starts_with("| work | figure | ZooKeeper | Quorate | × | target | |"), "{table}");
        assert!(table.contains("| put-64 | a second | 8 000 | 20 000 | 2.50 | > 1× | met |"), "{table}");
    }

    #[test]
    fn a_target_without_figures_is_neither_met_nor_missed() {
        let mut figures = Figures::default();
        figures.add("put-512", Metric::Rate, Subject::Peer, 1.0);
        let table = of(&figures, Comparison::Etcd, false);
        assert!(table.contains("not measured") && table.contains("0 met, 0 missed"), "{table}");
    }
}
