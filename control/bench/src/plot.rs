//! Line charts as one SVG picture.

use std::fmt::{self, Display, Formatter};

const COLUMNS: usize = 3;
/// The size of a panel with its titles and legend, and of the area between its axes, in pixels.
const PANEL: (usize, usize) = (500, 340);
const AREA: (f64, f64) = (290.0, 230.0);
/// Okabe and Ito's colours, which colour-blind readers can tell apart.
const COLOURS: [&str; 6] = ["#d55e00", "#009e73", "#0072b2", "#cc79a7", "#e69f00", "#56b4e9"];

/// Charts side by side. It displays as SVG. No text is escaped.
pub struct Plot(pub Vec<Panel>);

/// One chart.
pub struct Panel {
    /// The title.
    pub title: String,
    /// A line below the title.
    pub subtitle: String,
    /// The horizontal axis.
    pub x: Axis,
    /// The vertical axis.
    pub y: Axis,
    /// The lines.
    pub curves: Vec<Curve>,
}

/// A linear axis.
#[derive(Clone)]
pub struct Axis {
    /// The quantity and its unit.
    pub title: String,
    /// Values and their labels, in rising order. The first and the last are the ends of the axis.
    pub ticks: Vec<(f64, String)>,
}

/// One line.
pub struct Curve {
    /// Its name in the legend.
    pub name: String,
    /// Whether the others are compared with it. It is then black and dashed.
    pub is_reference: bool,
    /// Its points, as x and y.
    pub points: Vec<(f64, f64)>,
}

impl Display for Plot {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let width = COLUMNS.min(self.0.len()) * PANEL.0;
        let height = self.0.len().div_ceil(COLUMNS) * PANEL.1;
        write!(f, "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' ")?;
        writeln!(f, "viewBox='0 0 {width} {height}' font-family='sans-serif' font-size='12'>")?;
        writeln!(f, "<rect width='{width}' height='{height}' fill='white'/>")?;
        for (i, panel) in self.0.iter().enumerate() {
            let (x, y) = (i % COLUMNS * PANEL.0 + 80, i / COLUMNS * PANEL.1 + 55);
            writeln!(f, "<g transform='translate({x},{y})'>\n{panel}</g>")?;
        }
        writeln!(f, "</svg>")
    }
}

impl Display for Panel {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (width, height) = AREA;
        let position = |(x, y)| (width * self.x.fraction(x), height * (1.0 - self.y.fraction(y)));
        writeln!(f, "<text y='-30' font-size='15' font-weight='bold'>{}</text>", self.title)?;
        writeln!(f, "<text y='-13' fill='#555'>{}</text>", self.subtitle)?;
        for (value, label) in &self.x.ticks {
            let (x, _) = position((*value, 0.0));
            writeln!(f, "<path d='M{x:.1} 0V{height}' stroke='#ddd'/>")?;
            writeln!(f, "<text x='{x:.1}' y='{}' text-anchor='middle'>{label}</text>", height + 16.0)?;
        }
        for (value, label) in &self.y.ticks {
            let (_, y) = position((0.0, *value));
            writeln!(f, "<path d='M0 {y:.1}H{width}' stroke='#ddd'/>")?;
            writeln!(f, "<text x='-6' y='{:.1}' text-anchor='end'>{label}</text>", y + 4.0)?;
        }
        let (x, y) = (width / 2.0, height / 2.0);
        writeln!(f, "<text x='{x}' y='{}' text-anchor='middle'>{}</text>", height + 34.0, self.x.title)?;
        writeln!(f, "<text transform='translate(-62,{y}) rotate(-90)' text-anchor='middle'>{}</text>", self.y.title)?;
        for (i, curve) in self.curves.iter().enumerate() {
            let colour = if curve.is_reference { "black" } else { COLOURS[i % COLOURS.len()] };
            // Later lines are thinner, so that equal curves do not hide each other.
            let thickness = if curve.is_reference { 1.0 } else { (4.0 - 1.25 * i as f64).max(1.5) };
            let dashes = if curve.is_reference { "4 3" } else { "none" };
            writeln!(
                f,
                "<g fill='{colour}' stroke='{colour}' stroke-width='{thickness}' stroke-dasharray='{dashes}'>"
            )?;
            let points = Vec::from_iter(curve.points.iter().map(|point| position(*point)));
            points
                .iter()
                .try_for_each(|(x, y)| writeln!(f, "<circle cx='{x:.1}' cy='{y:.1}' r='2.5' stroke='none'/>"))?;
            let points = Vec::from_iter(points.iter().map(|(x, y)| format!("{x:.1},{y:.1}"))).join(" ");
            let y = 8 + 18 * i;
            writeln!(f, "<polyline points='{points}' fill='none'/><path d='M{} {y}h18'/></g>", width + 8.0)?;
            writeln!(f, "<text x='{}' y='{}'>{}</text>", width + 30.0, y + 4, curve.name)?;
        }
        Ok(())
    }
}

impl Axis {
    fn fraction(&self, value: f64) -> f64 {
        match self.ticks[..] {
            [(first, _), .., (last, _)] => (value - first) / (last - first),
            _ => 0.5,
        }
    }
}
