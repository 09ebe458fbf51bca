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

pub(super) struct Document {
    pub html: String,
    pub markdown: String,
}

impl Document {
    pub(super) fn new(title: &'static str) -> Document {
        let html = format!("{}<title>{title}</title>\n<h1>{title}</h1>\n", include_str!("head.html"));
        Document {
            html,
            markdown: format!("# {title}\n\n[The page](index.html) also has the plots and all figures.\n"),
        }
    }

    pub(super) fn heading(&mut self, id: &str, text: &str) {
        let (id, text) = (escape(id), escape(text));
        self.html += &format!("<h2 id=\"{id}\">{text}</h2>\n");
        self.markdown += &format!("\n## <a id=\"{id}\"></a>{text}\n");
    }

    pub(super) fn paragraph(&mut self, Text(text): Text) {
        self.html += &format!("<p>{text}</p>\n");
        self.markdown += &format!("\n{text}\n");
    }

    pub(super) fn command(&mut self, command: &str) {
        self.paragraph(Text(format!("Repeat it: <code>{}</code>", escape(command))));
    }

    /// A part that the reader can open and close. Markdown leaves it out.
    pub(super) fn details(&mut self, summary: &str, is_open: bool, fill: impl FnOnce(&mut Document)) {
        let mut part = Document { html: String::new(), markdown: String::new() };
        fill(&mut part);
        let open = if is_open { " open" } else { "" };
        self.html += &format!("<details{open}><summary>{}</summary>\n{}</details>\n", escape(summary), part.html);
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
