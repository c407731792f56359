//! Draws the comparisons with other programs as SVG images.

/// The name of this product among the bars.
pub const OURS: &str = "appliance";

const COLUMNS: usize = 3;
const PANEL_WIDTH: usize = 300;
const PANEL_HEIGHT: usize = 125;
const NAME_WIDTH: usize = 70;
const BAR_WIDTH_MAX: f64 = 160.0;
const ROW_HEIGHT: usize = 22;

/// The area of a chart between its axes, and the space around it for the texts.
const CHART_WIDTH: f64 = 440.0;
const CHART_HEIGHT: f64 = 200.0;
const MARGIN: f64 = 40.0;
const LEGEND_WIDTH: f64 = 110.0;

/// One measurement of several programs.
pub struct Panel {
    /// What was measured.
    pub title: String,
    /// The unit, and which direction is better.
    pub unit: &'static str,
    /// The programs and their values.
    pub bars: Vec<(&'static str, f64)>,
}

/// How the cost of several programs grows.
pub struct Chart {
    /// What was measured, with its unit.
    pub title: &'static str,
    /// What grows.
    pub x_title: &'static str,
    /// Its values, in ascending order.
    pub x: Vec<f64>,
    /// The programs, each with one value for each of `x`.
    pub lines: Vec<(&'static str, Vec<f64>)>,
}

/// The image. Each panel has a scale of its own, which begins at zero.
#[must_use]
pub fn svg(panels: &[Panel]) -> String {
    let (width, height) = (COLUMNS * PANEL_WIDTH, panels.len().div_ceil(COLUMNS) * PANEL_HEIGHT);
    let mut lines = Vec::new();
    for (number, panel) in panels.iter().enumerate() {
        let (x, y) = (number % COLUMNS * PANEL_WIDTH + 10, number / COLUMNS * PANEL_HEIGHT + 20);
        lines.push(format!(r#"<g transform="translate({x} {y})">"#));
        lines.extend(elements(panel));
        lines.push("</g>".to_owned());
    }
    image(width as f64, height as f64, &lines)
}

/// The image of a chart. Both axes begin at zero, and each line ends at its name and its last value.
#[must_use]
pub fn chart_svg(Chart { title, x_title, x, lines }: &Chart) -> String {
    let widest = x.last().copied().unwrap_or(1.0);
    let highest = lines.iter().flat_map(|(_, values)| values).copied().fold(0.0, f64::max);
    let bottom = MARGIN + CHART_HEIGHT;
    let left = |value: f64| (MARGIN + CHART_WIDTH * value / widest).round();
    let top = |value: f64| (bottom - CHART_HEIGHT * value / highest).round();
    let label = |x: f64, y: f64, anchor: &str, text: &str| {
        format!(r#"<text x="{x}" y="{y}" text-anchor="{anchor}" fill="dimgray">{text}</text>"#)
    };

    let mut elements = vec![
        format!(r#"<text x="{MARGIN}" y="20" font-weight="bold">{title}</text>"#),
        format!(r#"<path d="M{MARGIN} {MARGIN}V{bottom}h{CHART_WIDTH}" fill="none" stroke="darkgray"/>"#),
        label(left(widest / 2.0), bottom + 32.0, "middle", x_title),
    ];
    elements.extend(x.iter().map(|value| label(left(*value), bottom + 16.0, "middle", &value.to_string())));
    for value in [0.0, (highest / 2.0).floor(), highest.floor()] {
        elements.push(label(MARGIN - 6.0, top(value) + 4.0, "end", &value.to_string()));
    }

    for (name, values) in lines {
        let colour = if *name == OURS { "royalblue" } else { "dimgray" };
        let points =
            String::from_iter(x.iter().zip(values).map(|(x, y)| format!("{},{} ", left(*x), top(*y))));
        elements
            .push(format!(r#"<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"/>"#));

        let last = values.last().copied().unwrap_or_default();
        let place = format!(r#"x="{}" y="{}""#, left(widest) + 8.0, top(last) + 4.0);
        elements.push(format!(r#"<text {place} fill="{colour}">{name} {last:.1}</text>"#));
    }
    image(MARGIN + CHART_WIDTH + LEGEND_WIDTH, bottom + MARGIN, &elements)
}

fn image(width: f64, height: f64, elements: &[String]) -> String {
    let size = format!(r#"viewBox="0 0 {width} {height}""#);
    let start =
        format!(r#"<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">"#);
    let background = r#"<rect width="100%" height="100%" fill="white"/>"#;

    format!("{start}\n{background}\n{}\n</svg>\n", elements.join("\n"))
}

fn elements(Panel { title, unit, bars }: &Panel) -> Vec<String> {
    let mut lines = vec![
        format!(r#"<text font-weight="bold">{title}</text>"#),
        format!(r#"<text y="16" fill="dimgray">{unit}</text>"#),
    ];
    let largest = bars.iter().map(|(_, value)| *value).fold(0.0, f64::max);
    for (row, (name, value)) in bars.iter().enumerate() {
        let (top, width) = (26 + row * ROW_HEIGHT, BAR_WIDTH_MAX * value / largest);
        let (baseline, end) = (top + 12, NAME_WIDTH as f64 + width + 5.0);
        let colour = if *name == OURS { "royalblue" } else { "darkgray" };
        lines.push(format!(r#"<text y="{baseline}">{name}</text>"#));
        lines.push(format!(
            r#"<rect x="{NAME_WIDTH}" y="{top}" width="{width:.0}" height="16" fill="{colour}"/>"#
        ));
        lines.push(format!(r#"<text x="{end:.0}" y="{baseline}">{value:.0}</text>"#));
    }
    lines
}
