//! Renders line plots as SVG.

use std::fmt::Write;

use super::{escape::escape, text::format_number};

/// Size of a plot and of the margins around its frame, in pixels.
const WIDTH: f64 = 640.0;
const HEIGHT: f64 = 320.0;
const LEFT: f64 = 70.0;
const RIGHT: f64 = 32.0;
const TOP: f64 = 16.0;
const BOTTOM: f64 = 44.0;

/// The mapping from values to positions on an axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    /// Linear, starting at 0.
    Linear,
    /// Logarithmic. Values of 0 or less are omitted.
    Log,
    /// For quantiles: 0, 90%, 99% and so on are evenly spaced.
    Nines,
}

/// A named series of points, joined by a line.
#[derive(Clone, Debug)]
pub struct Series {
    /// Name shown in the legend.
    pub name: String,
    /// Color index. All series of one target share it.
    pub color: usize,
    /// True if the line is dashed.
    pub is_dashed: bool,
    /// The points, from left to right.
    pub points: Vec<(f64, f64)>,
}

/// A line plot.
#[derive(Clone, Debug)]
pub struct Plot {
    /// Label and scale of the x-axis.
    pub x: (&'static str, Scale),
    /// Label and scale of the y-axis.
    pub y: (&'static str, Scale),
    /// The series to draw.
    pub series: Vec<Series>,
}

/// Maps a color index to one of the four color classes in the page's stylesheet.
pub(super) fn color_class(number: usize) -> usize {
    number % 4
}

impl Scale {
    /// Returns the position of `number` in axis units, or `None` if it cannot be shown.
    fn position(self, number: f64) -> Option<f64> {
        let place = match self {
            Self::Linear => number,
            Self::Log => number.log10(),
            // The 100th percentile would be at infinity, so clamp it to the edge.
            Self::Nines => -(1.0 - number).max(1e-5).log10(),
        };
        place.is_finite().then_some(place)
    }

    /// Returns the position and label of each tick mark between `low` and `high`.
    fn ticks(self, low: f64, high: f64) -> Vec<(f64, String)> {
        match self {
            Self::Linear => (0..=4)
                .map(|n| low + (high - low) * f64::from(n) / 4.0)
                .map(|place| (place, format_number(place)))
                .collect(),
            Self::Log | Self::Nines => (low.ceil() as i32..=high.floor() as i32)
                .map(|place| (f64::from(place), self.name(place)))
                .collect(),
        }
    }

    fn name(self, place: i32) -> String {
        match self {
            Self::Nines if place == 0 => "0".into(),
            Self::Nines => {
                let part = 100.0 * (1.0 - 10_f64.powi(-place));
                format!("{part:.*}%", usize::try_from(place - 2).unwrap_or(0))
            }
            _ => format_number(10_f64.powi(place))
                .replace(".00", "")
                .replace(".0", ""),
        }
    }

    /// Returns the range of positions that an axis needs to show `numbers`.
    fn span(self, numbers: impl Iterator<Item = f64>) -> Option<(f64, f64)> {
        let places: Vec<f64> = numbers.filter_map(|number| self.position(number)).collect();
        let low = places.iter().copied().reduce(f64::min)?;
        let high = places.iter().copied().reduce(f64::max)?;
        Some(match self {
            Self::Linear => (0.0, if high > 0.0 { high * 1.1 } else { 1.0 }),
            Self::Log => (low.floor(), high.ceil().max(low.floor() + 1.0)),
            Self::Nines => (0.0, high.max(1.0)),
        })
    }
}

impl Plot {
    /// Renders the plot as SVG, or a placeholder if there is nothing to draw.
    pub fn svg(&self) -> String {
        let points = || self.series.iter().flat_map(|series| &series.points);
        let across = self.x.1.span(points().map(|(x, _)| *x));
        let up = self.y.1.span(points().map(|(_, y)| *y));
        let (Some(across), Some(up)) = (across, up) else {
            return "<p class=\"none\">Nothing to draw.</p>".into();
        };
        let frame = Frame { across, up };
        let legend = self.series.len().div_ceil(2) as f64 * 18.0;
        let mut svg = format!(
            "<svg viewBox=\"0 0 {WIDTH} {}\" role=\"img\">",
            HEIGHT + legend
        );
        let written = self.draw(&mut svg, &frame);
        written.expect("writing to a String cannot fail");
        svg.push_str("</svg>");
        svg
    }

    fn draw(&self, svg: &mut String, frame: &Frame) -> std::fmt::Result {
        let (right, bottom) = (WIDTH - RIGHT, HEIGHT - BOTTOM);
        for (place, name) in self.x.1.ticks(frame.across.0, frame.across.1) {
            let x = frame.x(place);
            write!(svg, "<path class=\"grid\" d=\"M{x:.1} {TOP}V{bottom}\"/>")?;
            write!(
                svg,
                "<text class=\"mid\" x=\"{x:.1}\" y=\"{}\">{name}</text>",
                bottom + 16.0
            )?;
        }
        for (place, name) in self.y.1.ticks(frame.up.0, frame.up.1) {
            let y = frame.y(place);
            write!(svg, "<path class=\"grid\" d=\"M{LEFT} {y:.1}H{right}\"/>")?;
            write!(
                svg,
                "<text class=\"end\" x=\"{}\" y=\"{:.1}\">{name}</text>",
                LEFT - 6.0,
                y + 4.0
            )?;
        }
        let (middle, low) = ((LEFT + right) / 2.0, HEIGHT - 8.0);
        write!(
            svg,
            "<text class=\"mid\" x=\"{middle}\" y=\"{low}\">{}</text>",
            escape(self.x.0)
        )?;
        let height = f64::midpoint(TOP, bottom);
        write!(
            svg,
            "<text class=\"mid\" transform=\"translate(14 {height}) rotate(-90)\">{}</text>",
            escape(self.y.0)
        )?;
        for (number, series) in self.series.iter().enumerate() {
            self.curve(svg, frame, series)?;
            let x = LEFT + (number % 2) as f64 * (right - LEFT) / 2.0;
            let y = HEIGHT + (number / 2) as f64 * 18.0 + 6.0;
            let class = class(series);
            write!(svg, "<path class=\"{class}\" d=\"M{x} {y}h24\"/>")?;
            write!(
                svg,
                "<text x=\"{}\" y=\"{}\">{}</text>",
                x + 30.0,
                y + 4.0,
                escape(&series.name)
            )?;
        }
        Ok(())
    }

    fn curve(&self, svg: &mut String, frame: &Frame, series: &Series) -> std::fmt::Result {
        let place = |(x, y): &(f64, f64)| Some((self.x.1.position(*x)?, self.y.1.position(*y)?));
        let places: Vec<_> = series.points.iter().filter_map(place).collect();
        let mut path = String::new();
        for (number, (x, y)) in places.iter().enumerate() {
            let step = if number == 0 { 'M' } else { 'L' };
            write!(path, "{step}{:.1} {:.1}", frame.x(*x), frame.y(*y))?;
        }
        write!(svg, "<path class=\"{}\" d=\"{path}\"/>", class(series))?;
        if places.len() <= 20 {
            for (x, y) in places {
                let color = color_class(series.color);
                write!(
                    svg,
                    "<circle class=\"dot c{color}\" cx=\"{:.1}\" cy=\"{:.1}\" r=\"3\"/>",
                    frame.x(x),
                    frame.y(y)
                )?;
            }
        }
        Ok(())
    }
}

fn class(series: &Series) -> String {
    let dashed = if series.is_dashed { " dashed" } else { "" };
    format!("line c{}{dashed}", color_class(series.color))
}

/// The range of positions on each axis.
struct Frame {
    across: (f64, f64),
    up: (f64, f64),
}

impl Frame {
    fn x(&self, place: f64) -> f64 {
        LEFT + part(self.across, place) * (WIDTH - LEFT - RIGHT)
    }

    fn y(&self, place: f64) -> f64 {
        HEIGHT - BOTTOM - part(self.up, place) * (HEIGHT - TOP - BOTTOM)
    }
}

fn part((low, high): (f64, f64), place: f64) -> f64 {
    ((place - low) / (high - low)).clamp(0.0, 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plot(x: Scale, y: Scale, points: &[(f64, f64)]) -> String {
        let series = Series {
            name: "<a&b>".into(),
            color: 5,
            is_dashed: true,
            points: points.to_vec(),
        };
        Plot {
            x: ("x", x),
            y: ("y", y),
            series: vec![series],
        }
        .svg()
    }

    #[test]
    fn points_are_positioned_on_log_axes() {
        let svg = plot(
            Scale::Log,
            Scale::Log,
            &[(1.0, 1.0), (10.0, 100.0), (100.0, 10.0)],
        );
        let (middle, half) = (
            LEFT + (WIDTH - LEFT - RIGHT) / 2.0,
            TOP + (HEIGHT - TOP - BOTTOM) / 2.0,
        );
        let path = format!(
            "M{LEFT:.1} {:.1}L{middle:.1} {TOP:.1}L{:.1} {half:.1}",
            HEIGHT - BOTTOM,
            WIDTH - RIGHT
        );
        assert!(svg.contains(&path), "{svg}");
        assert!(svg.contains("line c1 dashed"), "{svg}");
        assert!(
            svg.contains("&lt;a&amp;b&gt;") && !svg.contains("<a&b>"),
            "{svg}"
        );
    }

    #[test]
    fn nines_are_evenly_spaced() {
        let places = [0.0, 0.9, 0.99, 0.999, 1.0].map(|part| Scale::Nines.position(part).unwrap());
        for (place, expected) in places.into_iter().zip([0.0, 1.0, 2.0, 3.0, 5.0]) {
            assert!((place - expected).abs() < 1e-9);
        }
        let names: Vec<_> = Scale::Nines
            .ticks(0.0, 4.0)
            .into_iter()
            .map(|(_, name)| name)
            .collect();
        assert_eq!(names, ["0", "90%", "99%", "99.9%", "99.99%"]);
    }

    #[test]
    fn unplottable_values_are_omitted() {
        let svg = plot(
            Scale::Linear,
            Scale::Log,
            &[
                (1.0, 0.0),
                (2.0, f64::NAN),
                (f64::INFINITY, 1.0),
                (1.0, 5.0),
            ],
        );
        assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
        assert!(plot(Scale::Log, Scale::Log, &[]).contains("Nothing to draw"));
        assert!(plot(Scale::Log, Scale::Log, &[(0.0, -1.0)]).contains("Nothing to draw"));
        assert!(!plot(Scale::Linear, Scale::Linear, &[(0.0, 0.0)]).contains("NaN"));
    }
}
