//! Parts of a page. Each takes plain text, and gives HTML.

/// Text as it may stand in an element or an attribute.
pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

/// Figures beside each other, each under its name.
pub(crate) fn figures(all: &[(&str, String)]) -> String {
    let figure = |(name, value): &(&str, String)| {
        format!(
            "<div><dt>{}</dt><dd>{}</dd></div>",
            escape(name),
            escape(value)
        )
    };
    format!("<dl>{}</dl>", all.iter().map(figure).collect::<String>())
}

/// A table.
pub(crate) fn table<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let cell = |tag, text: &str| format!("<{tag}>{}</{tag}>", escape(text));
    let head = head.map(|text| cell("th", text)).concat();
    let rows = rows.map(|row| format!("<tr>{}</tr>", row.map(|text| cell("td", &text)).concat()));
    format!("<table><tr>{head}</tr>{}</table>", rows.collect::<String>())
}

/// A curve from nothing up to the highest of `values`, which `show` puts in words.
pub(crate) fn chart(name: &str, values: &[u64], show: fn(u64) -> String) -> String {
    let peak = values.iter().copied().max().unwrap_or(0);
    let point = |(x, value): (usize, &u64)| {
        format!(
            "{x},{:.1} ",
            100.0 - 100.0 * *value as f64 / peak.max(1) as f64
        )
    };
    let points: String = values.iter().enumerate().map(point).collect();
    let width = values.len().max(2) - 1;
    let now = values.last().copied().unwrap_or(0);
    let [name, now, peak] = [name, &show(now), &show(peak)].map(escape);
    format!(
        "<figure><figcaption>{name} <b>{now}</b> <small>peak {peak}</small></figcaption>\
         <svg viewBox=\"0 -3 {width} 106\" preserveAspectRatio=\"none\" aria-hidden=\"true\">\
         <polyline points=\"{points}\"/></svg></figure>"
    )
}
