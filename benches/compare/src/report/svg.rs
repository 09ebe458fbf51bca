//! Draws line charts and dot charts as SVG documents that need no style sheet. They are narrow, so that their text stays
//! legible on a phone.

use super::axis::Axis;
use super::document::escape;

const WIDTH: f64 = 420.0;
/// The distance between lines of text, and the average width of a character.
const LINE: f64 = 16.0;
const CHARACTER: f64 = 6.6;
/// The palette of Okabe and Ito, whose colours differ also for readers with colour blindness. Paul Tol's
/// wine red replaces its yellow, which is too pale on white.
const COLOURS: [&str; 9] =
    ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000", "#882255", "#999933"];
/// The dots of the subjects, as paths from their centre: a circle, a diamond, a square and two triangles. Each has parts
/// that the others do not cover.
const SHAPES: [&str; 5] = [
    "m-2.5 0a2.5 2.5 0 1 0 5 0a2.5 2.5 0 1 0-5 0",
    "m0-5l5 5-5 5-5-5z",
    "m-4-4h8v8h-8z",
    "m0-7l6 10h-12z",
    "m0 7l6-10h-12z",
];
/// The length of a dash. Where lines coincide, their dashes alternate.
const DASH: f64 = 7.0;
const GREY: &str = "#6e7781";
const GRID: &str = "#e4e8ec";

/// How a subject is drawn.
#[derive(Clone)]
pub(super) struct Style {
    pub name: String,
    /// The subject's position in the plan, or `None` for the control, which is grey.
    pub colour: Option<usize>,
    /// Whether the subject is from the other run, which has dashed lines and hollow dots.
    pub is_other: bool,
}

pub(super) struct Line {
    pub style: Style,
    /// A point without a finite value leaves a gap.
    pub points: Vec<(f64, f64)>,
}

pub(super) struct LineChart {
    pub x: Axis,
    pub y: Axis,
    pub lines: Vec<Line>,
    pub has_dots: bool,
    /// The times of the events, as positions on the x axis.
    pub events: Vec<f64>,
    /// Texts beside points.
    pub labels: Vec<((f64, f64), String)>,
}

/// One subject's row in a dot chart.
pub(super) enum Mark {
    /// A value with the ends of its range.
    Dot([f64; 3]),
    Text(&'static str),
}

impl Style {
    fn colour(&self) -> &'static str {
        self.colour.map_or(GREY, |position| COLOURS[position % COLOURS.len()])
    }
}

/// A document that grows downwards.
struct Canvas {
    body: String,
    /// The top of the free space.
    top: f64,
}

impl Canvas {
    /// Begins with the title and the legend.
    fn new<'a>(title: &str, styles: impl Iterator<Item = &'a Style>) -> Canvas {
        let mut canvas = Canvas { body: String::new(), top: 2.0 };
        canvas.paragraph(title, "font-weight='600'");
        let mut x = 0.0;
        canvas.top += LINE;
        for style in styles {
            let width = 26.0 + CHARACTER * style.name.chars().count() as f64;
            if x > 0.0 && x + width > WIDTH {
                (x, canvas.top) = (0.0, canvas.top + LINE);
            }
            canvas.dot(x + 7.0, canvas.top - 4.0, style);
            canvas.text(x + 15.0, canvas.top, &style.name, "");
            x += width;
        }
        canvas.top += 6.0;
        canvas
    }

    /// Adds text in as many lines as it needs.
    fn paragraph(&mut self, text: &str, attributes: &str) {
        let mut lines = vec![String::new()];
        for word in text.split(' ') {
            match lines.last_mut() {
                Some(line) if CHARACTER * (line.chars().count() + word.chars().count()) as f64 <= WIDTH - 20.0 => {
                    *line += &format!(" {word}")
                }
                _ => lines.push(word.to_owned()),
            }
        }
        for line in lines {
            self.top += LINE;
            self.text(2.0, self.top, line.trim(), attributes);
        }
    }

    fn text(&mut self, x: f64, y: f64, text: &str, attributes: &str) {
        self.body += &format!("<text x='{x:.1}' y='{y:.1}' {attributes}>{}</text>", escape(text));
    }

    fn label(&mut self, x: f64, y: f64, text: &str, anchor: &str) {
        self.text(x, y, text, &format!("fill='#57606a' text-anchor='{anchor}'"));
    }

    fn segment(&mut self, (x1, y1): (f64, f64), (x2, y2): (f64, f64), colour: &str) {
        self.body += &format!("<path d='M{x1:.1} {y1:.1}L{x2:.1} {y2:.1}' stroke='{colour}'/>");
    }

    fn dot(&mut self, x: f64, y: f64, style: &Style) {
        let (stroke, fill) = (style.colour(), if style.is_other { "#fff" } else { style.colour() });
        let shape = SHAPES[style.colour.unwrap_or(0) % SHAPES.len()];
        self.body += &format!("<path d='M{x:.1} {y:.1}{shape}' stroke='{stroke}' fill='{fill}'/>");
    }

    /// Labels the x axis below `self.top`, and leaves out labels that would overlap.
    fn x_labels(&mut self, axis: &Axis, x_of: impl Fn(f64) -> f64) {
        let mut free_from = f64::MIN;
        for (tick, label) in &axis.ticks {
            let half = CHARACTER * label.chars().count() as f64 / 2.0;
            let center = x_of(*tick).min(WIDTH - half - 2.0).max(half + 2.0);
            if center - half >= free_from {
                self.label(center, self.top + LINE, label, "middle");
                free_from = center + half + 2.0;
            }
        }
        self.label(WIDTH / 2.0, self.top + 2.0 * LINE, &axis.title, "middle");
        self.top += 2.0 * LINE;
    }

    fn finish(self, title: &str) -> String {
        let (height, body) = (self.top + 8.0, self.body);
        format!(
            "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' viewBox='0 0 {WIDTH} {height}' \
             role='img' font-family='system-ui, sans-serif' font-size='12' fill='#1c2128'><title>{}</title>\
             <rect width='100%' height='100%' fill='#fff'/>{body}</svg>",
            escape(title)
        )
    }
}

impl LineChart {
    pub(super) fn draw(&self, title: &str) -> String {
        let mut canvas = Canvas::new(title, self.lines.iter().map(|line| &line.style));
        canvas.paragraph(&self.y.title, "fill='#57606a'");
        let longest_label = self.y.ticks.iter().map(|(_, label)| label.chars().count()).max().unwrap_or(0);
        let left = (CHARACTER * longest_label as f64 + 10.0).max(66.0);
        let (right, top, bottom) = (WIDTH - 32.0, canvas.top + 12.0, canvas.top + 202.0);
        let x_of = |x: f64| left + (right - left) * self.x.share(x);
        let y_of = |y: f64| bottom - (bottom - top) * self.y.share(y);
        for (tick, label) in &self.y.ticks {
            canvas.segment((left, y_of(*tick)), (right, y_of(*tick)), GRID);
            canvas.label(left - 6.0, y_of(*tick) + 4.0, label, "end");
        }
        self.x.ticks.iter().for_each(|(tick, _)| canvas.segment((x_of(*tick), top), (x_of(*tick), bottom), GRID));
        self.events.iter().for_each(|x| canvas.segment((x_of(*x), top), (x_of(*x), bottom), "#1c2128"));
        if let Some(x) = self.events.first() {
            canvas.label(x_of(*x) + 4.0, top + 12.0, if self.events.len() > 1 { "events" } else { "event" }, "start");
        }
        self.draw_lines(&mut canvas, |(x, y)| (x_of(x), y_of(y)));
        self.labels.iter().for_each(|((x, y), text)| canvas.label(x_of(*x) + 6.0, y_of(*y) - 6.0, text, "start"));
        canvas.top = bottom;
        canvas.x_labels(&self.x, x_of);
        canvas.finish(title)
    }

    /// Draws each line twice: whole, and then in dashes that no other line has. So a line that another line covers still
    /// shows. The first subject is drawn last.
    fn draw_lines(&self, canvas: &mut Canvas, place: impl Fn((f64, f64)) -> (f64, f64)) {
        let (mut dashes, mut dots) = (String::new(), Vec::new());
        let gap = DASH * (self.lines.len() as f64 - 1.0);
        for (position, Line { style, points }) in self.lines.iter().enumerate().rev() {
            for part in points.split(|point| !point.1.is_finite()).filter(|part| !part.is_empty()) {
                let part: Vec<(f64, f64)> = part.iter().copied().map(&place).collect();
                let path = part.iter().map(|(x, y)| format!("{x:.1} {y:.1}")).collect::<Vec<_>>().join("L");
                let line = format!("<path d='M{path}' fill='none' stroke='{}' stroke-width='1.5'", style.colour());
                canvas.body += &format!("{line} stroke-dasharray='{}'/>", if style.is_other { "4 3" } else { "none" });
                dashes +=
                    &format!("{line} stroke-dasharray='{DASH} {gap}' stroke-dashoffset='{}'/>", DASH * position as f64);
                dots.extend(part.iter().filter(|_| self.has_dots || part.len() == 1).map(|point| (*point, style)));
            }
        }
        canvas.body += &dashes;
        dots.into_iter().for_each(|((x, y), style)| canvas.dot(x, y, style));
    }

    pub(super) fn with_dots(x: Axis, y: Axis, lines: Vec<Line>) -> LineChart {
        LineChart { x, y, lines, has_dots: true, events: Vec::new(), labels: Vec::new() }
    }
}

/// Draws a group of rows for each case. A case has an item for each style, in the same order.
pub(super) fn dot_chart(title: &str, axis: &Axis, styles: &[Style], cases: &[(&str, Vec<Option<Mark>>)]) -> String {
    let mut canvas = Canvas::new(title, styles.iter());
    let x_of = |x: f64| 28.0 + (WIDTH - 60.0) * axis.share(x);
    for (case, marks) in cases {
        canvas.paragraph(case, "");
        let (top, height) = (canvas.top + 4.0, 12.0 * marks.len() as f64);
        axis.ticks.iter().for_each(|(tick, _)| canvas.segment((x_of(*tick), top), (x_of(*tick), top + height), GRID));
        for (row, (style, mark)) in styles.iter().zip(marks).enumerate() {
            let y = top + 6.0 + 12.0 * row as f64;
            match mark {
                Some(Mark::Dot([value, low, high])) => {
                    canvas.segment((x_of(*low), y), (x_of(*high), y), style.colour());
                    canvas.dot(x_of(*value), y, style);
                }
                Some(Mark::Text(text)) => {
                    canvas.text(WIDTH - 34.0, y + 4.0, text, &format!("fill='{}' text-anchor='end'", style.colour()))
                }
                None => {}
            }
        }
        canvas.top = top + height;
    }
    canvas.x_labels(axis, x_of);
    canvas.finish(title)
}
