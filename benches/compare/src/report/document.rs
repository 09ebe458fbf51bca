//! Builds the same document in HTML and in Markdown. All text is escaped: results may come from any URL.

/// Inline HTML, which is valid in Markdown too.
pub(super) struct Text(String);

impl Text {
    pub(super) fn new(text: &str) -> Text {
        Text(escape(text))
    }

    pub(super) fn strong(text: &str) -> Text {
        Text(format!("<strong>{}</strong>", escape(text)))
    }

    pub(super) fn link(text: &str, url: &str) -> Text {
        Text(format!("<a href=\"{}\">{}</a>", escape(url), escape(text)))
    }

    pub(super) fn list(items: impl Iterator<Item = Text>) -> Text {
        Text(items.map(|item| item.0).collect::<Vec<_>>().join(", "))
    }

    pub(super) fn lines(items: impl Iterator<Item = Text>) -> Text {
        Text(items.map(|item| item.0).collect::<Vec<_>>().join("<br>"))
    }

    pub(super) fn then(self, next: Text) -> Text {
        Text(self.0 + &next.0)
    }

    /// Adds a line in small print, unless it is empty.
    pub(super) fn note(self, note: &str) -> Text {
        if note.is_empty() { self } else { Text(format!("{}<br><small>{}</small>", self.0, escape(note))) }
    }
}

pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;").replace('|', "&#124;").replace('\n', " ")
}

/// A complete SVG document.
pub(super) struct Plot {
    /// The name of its file in `plots`.
    pub file: String,
    pub svg: String,
}

#[derive(Default)]
pub(super) struct Document {
    pub html: String,
    pub markdown: String,
    pub plots: Vec<Plot>,
}

impl Document {
    /// The first heading is the title of the document.
    pub(super) fn heading(&mut self, id: &str, text: &str) {
        let (id, text, level) = (escape(id), escape(text), if self.html.is_empty() { 1 } else { 2 });
        if level == 1 {
            self.html += &format!("<title>{text}</title>\n");
        }
        self.html += &format!("<h{level} id=\"{id}\">{text}</h{level}>\n");
        self.markdown += &format!("\n{} <a id=\"{id}\"></a>{text}\n", "#".repeat(level));
    }

    pub(super) fn paragraph(&mut self, Text(text): Text) {
        self.html += &format!("<p>{text}</p>\n");
        self.markdown += &format!("\n{text}\n");
    }

    pub(super) fn command(&mut self, command: &str) {
        self.paragraph(Text(format!("Repeat it: <code>{}</code>", escape(command))));
    }

    /// Shows plots side by side. Only the page has them, so that the Markdown can be published without their files.
    pub(super) fn plots(&mut self, plots: Vec<Plot>) {
        self.html += "<div class=\"plots\">\n";
        for plot in plots {
            let file = escape(&plot.file);
            self.html += &format!("<a href=\"plots/{file}\">{}</a>\n", plot.svg);
            self.plots.push(plot);
        }
        self.html += "</div>\n";
    }

    /// Adds a part that is folded until the reader opens it. Markdown has it only if it is `in_summary`.
    pub(super) fn details(&mut self, summary: &str, in_summary: bool, fill: impl FnOnce(&mut Document)) {
        let (mut part, summary) = (Document::default(), escape(summary));
        fill(&mut part);
        self.html += &format!("<details><summary>{summary}</summary>\n{}</details>\n", part.html);
        if in_summary {
            self.markdown += &format!("\n<details><summary>{summary}</summary>\n{}\n</details>\n", part.markdown);
        }
        self.plots.extend(part.plots);
    }

    /// Each cell carries its column's name, which narrow screens show in place of the header.
    pub(super) fn table(&mut self, columns: &[&str], rows: Vec<Vec<Text>>) {
        let columns: Vec<String> = columns.iter().map(|column| escape(column)).collect();
        self.html += &format!("<table><thead><tr><th>{}<tbody>\n", columns.join("<th>"));
        self.markdown += &format!("\n| {} |\n|{}\n", columns.join(" | "), " --- |".repeat(columns.len()));
        for row in rows {
            self.html += "<tr>";
            for (column, Text(cell)) in columns.iter().zip(row) {
                self.html += &format!("<td data-column=\"{column}\">{cell}");
                self.markdown += &format!("| {cell} ");
            }
            self.html += "\n";
            self.markdown += "|\n";
        }
        self.html += "</table>\n";
    }
}
