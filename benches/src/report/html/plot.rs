//! Draws a plot as inline SVG, with axes, lines, dots and labels. Colours are set through CSS
//! classes, so that the page's style sheet can provide light and dark themes.

use std::fmt::Write;

use super::markup::{escape, format_number, quantity_html};

const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 300.0;
const LEFT_MARGIN: f64 = 64.0;
/// Half the width of the longest tick label, which is centred below the end of the x axis.
const RIGHT_MARGIN: f64 = 28.0;
const TOP_MARGIN: f64 = 14.0;
const BOTTOM_MARGIN: f64 = 46.0;

/// The maximum number of ticks on an axis, excluding 0. An axis is rounded up to a whole tick, so
/// fewer, wider-spaced ticks would leave more empty space above the data.
const TICKS_MAX: f64 = 6.0;

/// An axis, which maps values to positions.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Axis {
    /// The axis label, including the unit.
    title: String,
    low: f64,
    high: f64,
    is_logarithmic: bool,
    /// The value and label of each tick.
    tick_values_and_labels: Vec<(f64, String)>,
}

impl Axis {
    /// Creates a linear axis from 0 to at least `high`, with ticks at round numbers.
    pub(super) fn linear(title: &str, high: f64) -> Axis {
        let high = if high > 0.0 && high.is_normal() { high } else { 1.0 };
        let step = round_up_tick_spacing(high / TICKS_MAX);
        let count = (high / step).ceil() as u32;
        let ticks = (0..=count).map(|tick| f64::from(tick) * step);
        let ticks = ticks.map(|at| (at, tick_label(at))).collect();
        Axis {
            title: title.to_owned(),
            low: 0.0,
            high: f64::from(count) * step,
            is_logarithmic: false,
            tick_values_and_labels: ticks,
        }
    }

    /// Creates a logarithmic axis of whole decades that covers `low` to `high`. Both are positive
    /// values in microseconds.
    pub(super) fn logarithmic(title: &str, low: f64, high: f64) -> Axis {
        let low = if low > 0.0 && low.is_finite() { low } else { 1.0 };
        let high = if high > low && high.is_finite() { high } else { low * 10.0 };
        let first = low.log10().floor() as i32;
        let last = (high.log10().ceil() as i32).max(first + 1);
        let decades = (first..=last).map(|power| 10_f64.powi(power));
        let ticks = decades.map(|at| (at, quantity_html(Some(at), "us"))).collect();
        let low = 10_f64.powi(first);
        let high = 10_f64.powi(last);
        Axis {
            title: title.to_owned(),
            low,
            high,
            is_logarithmic: true,
            tick_values_and_labels: ticks,
        }
    }

    /// Creates a linear axis from exactly `low` to `high`, with the given ticks.
    pub(super) fn with_ticks(title: &str, low: f64, high: f64, ticks: Vec<(f64, String)>) -> Axis {
        let high = if high > low { high } else { low + 1.0 };
        Axis {
            title: title.to_owned(),
            low,
            high,
            is_logarithmic: false,
            tick_values_and_labels: ticks,
        }
    }

    /// Returns the position of `value`, from 0 at the low end to 1 at the high end. Values outside
    /// the range are clamped.
    fn relative_position(&self, value: f64) -> f64 {
        let on = |value: f64| if self.is_logarithmic { value.max(1e-300).log10() } else { value };
        let low = on(self.low);
        let high = on(self.high);
        ((on(value) - low) / (high - low)).clamp(0.0, 1.0)
    }
}

/// Formats a tick value without trailing zeros after the decimal point.
fn tick_label(at: f64) -> String {
    match format_number(at) {
        text if text.contains('.') => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        whole => whole,
    }
}

/// Returns the smallest step of 1, 2 or 5 times a power of ten that is at least `wanted`.
fn round_up_tick_spacing(wanted: f64) -> f64 {
    let power = 10_f64.powf(wanted.log10().floor());
    let factors = [1.0, 2.0, 5.0, 10.0];
    let fit = factors.into_iter().find(|factor| factor * power >= wanted * 0.999_999);
    fit.unwrap_or(10.0) * power
}

/// A builder for one SVG plot and its legend.
#[derive(Debug)]
pub(super) struct Plot {
    x_axis: Axis,
    y_axis: Axis,
    svg_elements: String,
    /// The CSS class and label of each legend entry.
    legend_classes_and_labels: Vec<(String, String)>,
}

impl Plot {
    pub(super) fn new(x: Axis, y: Axis) -> Plot {
        Plot {
            x_axis: x,
            y_axis: y,
            svg_elements: String::new(),
            legend_classes_and_labels: Vec::new(),
        }
    }

    fn svg_coordinates(&self, (x, y): (f64, f64)) -> (f64, f64) {
        let width = WIDTH - LEFT_MARGIN - RIGHT_MARGIN;
        let height = HEIGHT - TOP_MARGIN - BOTTOM_MARGIN;
        (
            LEFT_MARGIN + self.x_axis.relative_position(x) * width,
            TOP_MARGIN + (1.0 - self.y_axis.relative_position(y)) * height,
        )
    }

    /// Draws a line through `points`, in the given order.
    pub(super) fn draw_line(&mut self, class: &str, points: &[(f64, f64)]) {
        let mut path = String::new();
        for (number, point) in points.iter().enumerate() {
            let (x, y) = self.svg_coordinates(*point);
            let _ = write!(path, "{}{x:.1} {y:.1}", if number == 0 { "M" } else { "L" });
        }
        if !path.is_empty() {
            let _ = writeln!(self.svg_elements, "<path class=\"line {class}\" d=\"{path}\"/>");
        }
    }

    /// Draws a dot with `title` as its tooltip.
    pub(super) fn draw_dot(&mut self, class: &str, point: (f64, f64), title: &str) {
        let (x, y) = self.svg_coordinates(point);
        let title = escape(title);
        let _ = writeln!(
            self.svg_elements,
            "<circle class=\"dot {class}\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4\"><title>{title}\
             </title></circle>"
        );
    }

    /// Adds a legend entry for the lines or dots of a CSS class.
    pub(super) fn add_legend_entry(&mut self, class: &str, label: &str) {
        self.legend_classes_and_labels.push((class.to_owned(), label.to_owned()));
    }

    /// Returns the finished SVG and its legend. `description` is the label for screen readers.
    pub(super) fn render_html(&self, description: &str) -> String {
        let mut svg = format!(
            "<div class=\"plot\"><svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" \
             aria-label=\"{}\">\n",
            escape(description)
        );
        let right = WIDTH - RIGHT_MARGIN;
        let bottom = HEIGHT - BOTTOM_MARGIN;
        for (value, label) in &self.y_axis.tick_values_and_labels {
            let (_, y) = self.svg_coordinates((self.x_axis.low, *value));
            let _ = writeln!(
                svg,
                "<path class=\"grid\" d=\"M{LEFT_MARGIN} {y:.1}H{right}\"/><text class=\"tick end\" \
                 x=\"{:.1}\" y=\"{:.1}\">{}</text>",
                LEFT_MARGIN - 8.0,
                y + 4.0,
                escape(label)
            );
        }
        for (value, label) in &self.x_axis.tick_values_and_labels {
            let (x, _) = self.svg_coordinates((*value, self.y_axis.low));
            let _ = writeln!(
                svg,
                "<path class=\"grid\" d=\"M{x:.1} {TOP_MARGIN}V{bottom}\"/><text class=\"tick middle\" \
                 x=\"{x:.1}\" y=\"{:.1}\">{}</text>",
                bottom + 18.0,
                escape(label)
            );
        }
        let middle = f64::midpoint(LEFT_MARGIN, right);
        let _ = writeln!(
            svg,
            "<text class=\"axis middle\" x=\"{middle}\" y=\"{:.1}\">{}</text><text class=\"axis \
             y middle\" transform=\"translate(14 {:.1}) rotate(-90)\">{}</text>",
            HEIGHT - 8.0,
            escape(&self.x_axis.title),
            f64::midpoint(TOP_MARGIN, bottom),
            escape(&self.y_axis.title)
        );
        svg.push_str(&self.svg_elements);
        svg.push_str("</svg></div>\n");
        svg + &self.render_legend()
    }

    fn render_legend(&self) -> String {
        let entry = |(class, label): &(String, String)| {
            format!(
                "<li><svg class=\"key\" viewBox=\"0 0 26 10\" aria-hidden=\"true\"><path \
                 class=\"line {class}\" d=\"M1 5H25\"/></svg>{}</li>",
                escape(label)
            )
        };
        let entries: String = self.legend_classes_and_labels.iter().map(entry).collect();
        format!("<ul class=\"legend\">{entries}</ul>\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_ticks_are_round_numbers_that_cover_the_highest_value() {
        let words = |axis: &Axis| {
            axis.tick_values_and_labels.iter().map(|tick| tick.1.clone()).collect::<Vec<_>>()
        };
        assert_eq!(
            words(&Axis::linear("", 2527.0)),
            ["0", "500", "1,000", "1,500", "2,000", "2,500", "3,000"]
        );
        assert_eq!(words(&Axis::linear("", 0.9)), ["0", "0.2", "0.4", "0.6", "0.8", "1"]);
        assert_eq!(words(&Axis::linear("", 1.4)), ["0", "0.5", "1", "1.5"]);
        assert_eq!(words(&Axis::linear("", f64::NAN)).len(), 6);
        assert_eq!(words(&Axis::linear("", 0.0)).len(), 6);
        let ticks =
            |low, high| words(&Axis::logarithmic("", low, high)).join(", ").replace('\u{a0}', " ");
        assert_eq!(ticks(30.0, 2000.0), "10 us, 100 us, 1 ms, 10 ms");
        assert_eq!(ticks(0.0, f64::INFINITY), "1 us, 10 us");
        assert_eq!(ticks(100.0, 100.0), "100 us, 1 ms");
    }

    #[test]
    fn an_axis_maps_values_to_positions_and_clamps_them() {
        let axis = Axis::linear("", 100.0);
        assert_eq!(
            (
                axis.relative_position(0.0),
                axis.relative_position(50.0),
                axis.relative_position(100.0)
            ),
            (0.0, 0.5, 1.0)
        );
        assert_eq!((axis.relative_position(-1.0), axis.relative_position(1e9)), (0.0, 1.0));
        let axis = Axis::logarithmic("", 1.0, 100.0);
        assert!((axis.relative_position(10.0) - 0.5).abs() < 1e-12);
        assert_eq!(axis.relative_position(0.0), 0.0);
    }
}
