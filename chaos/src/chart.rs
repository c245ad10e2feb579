//! Charts as inline SVG, which needs no script and no other file.
//!
//! Invariants:
//! - No number is drawn outside of its chart.

use std::fmt::Write as _;

const WIDTH: f64 = 900.0;
const HEIGHT: f64 = 160.0;
const LEFT: f64 = 70.0;

/// A time span in seconds, marked behind the lines.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mark {
    pub from: f64,
    pub to: f64,
}

/// One line of a chart, with one value for each second.
pub(crate) struct Line {
    pub name: &'static str,
    pub colour: &'static str,
    pub values: Vec<f64>,
}

fn y_of(value: f64, most: f64) -> f64 {
    HEIGHT - (value / most).clamp(0.0, 1.0) * (HEIGHT - 20.0) - 10.0
}

fn x_of(at: f64, seconds: f64) -> f64 {
    LEFT + (at / seconds).clamp(0.0, 1.0) * (WIDTH - LEFT - 10.0)
}

pub(crate) fn lines(unit: &str, lines: &[Line], faults: &[Mark], seconds: f64) -> String {
    let most = lines.iter().flat_map(|line| &line.values).copied().fold(1.0, f64::max);
    let mut svg = format!("<svg viewBox=\"0 0 {WIDTH} {}\" role=\"img\">", HEIGHT + 30.0);
    // Writing to a string cannot fail.
    for fault in faults {
        let (from, to) = (x_of(fault.from, seconds), x_of(fault.to, seconds));
        let width = (to - from).max(1.0);
        let _ = write!(svg, "<rect class=\"fault\" x=\"{from:.1}\" y=\"0\" width=\"{width:.1}\" height=\"{HEIGHT}\"/>");
    }
    for part in [0.0, 0.5, 1.0] {
        let y = y_of(part * most, most);
        let _ = write!(
            svg,
            "<line class=\"grid\" x1=\"{LEFT}\" x2=\"{}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>\
             <text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{:.0} {unit}</text>",
            WIDTH - 10.0,
            LEFT - 6.0,
            y + 4.0,
            part * most
        );
    }
    for line in lines {
        let points: Vec<String> = (0_u32..)
            .zip(&line.values)
            .map(|(at, value)| format!("{:.1},{:.1}", x_of(f64::from(at) + 0.5, seconds), y_of(*value, most)))
            .collect();
        let _ = write!(svg, "<polyline stroke=\"{}\" points=\"{}\"/>", line.colour, points.join(" "));
    }
    for (at, line) in (0_u32..).zip(lines) {
        let x = LEFT + 150.0 * f64::from(at);
        let _ = write!(
            svg,
            "<text x=\"{x:.1}\" y=\"{}\" style=\"fill:{}\">— {}</text>",
            HEIGHT + 20.0,
            line.colour,
            line.name
        );
    }
    svg.push_str("</svg>");
    svg
}

/// Escapes text for HTML.
pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_number_is_drawn_outside_of_the_chart() {
        let line = Line { name: "p99", colour: "red", values: vec![0.0, 1e9, 3.0] };
        let svg = lines("ms", &[line], &[Mark { from: -5.0, to: 1e6 }], 3.0);
        assert!(svg.starts_with("<svg") && svg.ends_with("</svg>") && !svg.contains("NaN"), "{svg}");
        assert!(svg.contains("width=\"820.0\""), "{svg}");
    }
}
