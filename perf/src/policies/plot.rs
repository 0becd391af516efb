//! Hit ratio by cache size as an SVG picture: one panel for each trace, and the legend in place of one more.

use super::{Comparison, Curve, OPTIMUM, SIZES_PERCENT};
use std::fmt::{self, Display, Formatter};

const COLUMNS: usize = 3;
/// The size of a panel with its titles, and of the area between its axes, in pixels.
const PANEL: (usize, usize) = (370, 340);
const AREA: (f64, f64) = (290.0, 230.0);
/// Okabe and Ito's colours, which colour-blind readers can tell apart.
const COLOURS: [&str; 6] = ["#d55e00", "#009e73", "#0072b2", "#cc79a7", "#e69f00", "#56b4e9"];

pub(super) struct Plot<'a>(pub(super) &'a [Comparison]);

impl Display for Plot<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let width = COLUMNS * PANEL.0;
        let height = (self.0.len() + 1).div_ceil(COLUMNS) * PANEL.1;
        write!(f, "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' ")?;
        writeln!(f, "viewBox='0 0 {width} {height}' font-family='sans-serif' font-size='12'>")?;
        writeln!(f, "<rect width='{width}' height='{height}' fill='white'/>")?;
        for i in 0..=self.0.len() {
            writeln!(f, "<g transform='translate({},{})'>", i % COLUMNS * PANEL.0 + 60, i / COLUMNS * PANEL.1 + 55)?;
            match self.0.get(i) {
                Some(comparison) => panel(f, comparison)?,
                None => legend(f, &self.0[0].curves)?,
            }
            writeln!(f, "</g>")?;
        }
        writeln!(f, "</svg>")
    }
}

fn panel(f: &mut Formatter<'_>, comparison: &Comparison) -> fmt::Result {
    let (width, height) = AREA;
    writeln!(f, "<text y='-30' font-size='15' font-weight='bold'>{}</text>", comparison.trace)?;
    writeln!(f, "<text y='-13' fill='#555'>{}</text>", comparison.description)?;
    for percent in (0..=100).step_by(20) {
        let (x, y) = position(percent, percent as f64);
        writeln!(f, "<path d='M{x} 0V{height}M0 {y}H{width}' stroke='#ddd'/>")?;
        writeln!(f, "<text x='{x}' y='{}' text-anchor='middle'>{percent}</text>", height + 16.0)?;
        writeln!(f, "<text x='-6' y='{}' text-anchor='end'>{percent}</text>", y + 4.0)?;
    }
    let (x, y) = position(50, 50.0);
    writeln!(f, "<text x='{x}' y='{}' text-anchor='middle'>cache size, % of the data set</text>", height + 34.0)?;
    writeln!(f, "<text transform='translate(-36,{y}) rotate(-90)' text-anchor='middle'>hit ratio, %</text>")?;
    for (i, curve) in comparison.curves.iter().enumerate() {
        let points = SIZES_PERCENT.into_iter().zip(curve.hit_percent).map(|(size, hits)| position(size, hits));
        let points: Vec<String> = points.map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        writeln!(f, "<polyline points='{}' fill='none' {}/>", points.join(" "), stroke(i, curve))?;
    }
    Ok(())
}

fn legend(f: &mut Formatter<'_>, curves: &[Curve]) -> fmt::Result {
    for (i, curve) in curves.iter().enumerate() {
        let y = 20 + 26 * i;
        writeln!(f, "<path d='M0 {y}h40' {}/>", stroke(i, curve))?;
        writeln!(f, "<text x='50' y='{}' font-size='15'>{}</text>", y + 5, curve.name)?;
    }
    Ok(())
}

fn position(size_percent: u64, hit_percent: f64) -> (f64, f64) {
    (AREA.0 * size_percent as f64 / 100.0, AREA.1 * (100.0 - hit_percent) / 100.0)
}

/// Later lines are thinner, so that equal curves do not hide each other.
fn stroke(index: usize, curve: &Curve) -> String {
    if curve.name == OPTIMUM {
        return "stroke='black' stroke-dasharray='4 3'".to_owned();
    }
    format!("stroke='{}' stroke-width='{}'", COLOURS[index % COLOURS.len()], (4.0 - 1.25 * index as f64).max(1.5))
}
