//! Draws the comparison with other programs as an SVG image.

/// The name of this product among the bars.
pub const OURS: &str = "appliance";

const COLUMNS: usize = 3;
const PANEL_WIDTH: usize = 300;
const PANEL_HEIGHT: usize = 125;
const NAME_WIDTH: usize = 70;
const BAR_WIDTH_MAX: f64 = 160.0;
const ROW_HEIGHT: usize = 22;

/// One measurement of several programs.
pub struct Panel {
    /// What was measured.
    pub title: String,
    /// The unit, and which direction is better.
    pub unit: &'static str,
    /// The programs and their values.
    pub bars: Vec<(&'static str, f64)>,
}

/// The image. Each panel has a scale of its own, which begins at zero.
#[must_use]
pub fn svg(panels: &[Panel]) -> String {
    let (width, height) = (COLUMNS * PANEL_WIDTH, panels.len().div_ceil(COLUMNS) * PANEL_HEIGHT);
    let mut lines = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="12">"#
        ),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
    ];
    for (number, panel) in panels.iter().enumerate() {
        let (x, y) = (number % COLUMNS * PANEL_WIDTH + 10, number / COLUMNS * PANEL_HEIGHT + 20);
        lines.push(format!(r#"<g transform="translate({x} {y})">"#));
        lines.extend(elements(panel));
        lines.push("</g>".to_owned());
    }
    lines.join("\n") + "\n</svg>\n"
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
