//! FT.EXPLAIN and FT.EXPLAINCLI: a parsed query in Redis's notation.

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use crate::budget::Budget;
use crate::commands::search::Request;
use crate::documents::Documents;
use crate::error::{Error, excerpt};
use crate::geo::{Circle, Point};
use crate::index::IndexDefinition;
use crate::numbers::format_significant;
use crate::query::{Condition, Interval, Node, Proximity, Query, TermSetQuery, VectorClause};
use crate::schema::FieldMask;
use crate::tokenizer::{Pattern, PatternKind};

/// FT.EXPLAIN. It reads no documents.
///
/// # Errors
///
/// If the query or an option is invalid, or if the work or memory budget runs out.
pub fn explain(
    index: &IndexDefinition,
    args: &[Bytes],
    _protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    Ok(Reply::Bulk(explain_lines(index, args, documents)?.join("\n").into()))
}

/// FT.EXPLAINCLI: the lines of FT.EXPLAIN.
///
/// # Errors
///
/// If the query or an option is invalid, or if the work or memory budget runs out.
pub fn explain_cli(
    index: &IndexDefinition,
    args: &[Bytes],
    _protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    Ok(Reply::Array(
        explain_lines(index, args, documents)?.into_iter().map(|line| Reply::Status(line.into())).collect(),
    ))
}

fn explain_lines(index: &IndexDefinition, args: &[Bytes], budget: &dyn Budget) -> Result<Vec<String>, Error> {
    let (_, query) = Request::parse(index, args, budget)?;
    let mut printer = Printer { index, query: &query, budget, lines: Vec::new() };
    match query
        .nearest
        .as_ref()
        .map(|knn| format!("{{K={} nearest vectors to {}}}", knn.count, printer.format_vector_clause(&knn.clause)))
    {
        None => printer.print_node(&query.root, 0)?,
        Some(knn) if matches!(query.root.condition, Condition::Everything) => {
            printer.print_line(0, &format!("VECTOR {knn}"))?
        }
        Some(knn) => {
            printer.print_line(0, "VECTOR {")?;
            printer.print_node(&query.root, 1)?;
            printer.print_line(0, &format!("}} => {knn}"))?;
        }
    }
    printer.print_line(0, "")?;
    Ok(printer.lines)
}

struct Printer<'a> {
    index: &'a IndexDefinition,
    query: &'a Query,
    budget: &'a dyn Budget,
    lines: Vec<String>,
}

impl Printer<'_> {
    fn print_line(&mut self, depth: usize, text: &str) -> Result<(), Error> {
        let line = "  ".repeat(depth) + text;
        self.budget.spend(300 + line.len() + self.index.schema.fields.len())?;
        self.budget.hold(2 * (size_of::<Reply>() + line.len()))?;
        self.lines.push(line);
        Ok(())
    }

    fn print_node(&mut self, node: &Node, depth: usize) -> Result<(), Error> {
        self.print_line(depth, &self.format_node_heading(node))?;
        for child in node.children() {
            self.print_node(child, depth + 1)?;
        }
        let mut is_block = !node.children().is_empty();
        if let Condition::TermSet(probe) = node.condition
            && let TermSetQuery { tag_field, patterns, .. } = &self.query.probes[probe]
            && (tag_field.is_some() || patterns.len() > 1)
        {
            is_block = true;
            for (at, pattern) in patterns.iter().enumerate() {
                let note = if at > 0 && tag_field.is_none() { "(expanded)" } else { "" };
                self.print_line(
                    depth + 1,
                    &format!("{}{}{note}", self.format_field_mask(node.fields), show_pattern(pattern)),
                )?;
            }
        }
        if is_block {
            self.print_line(depth, "}")?;
        }
        if let Some(last) = self.lines.last_mut() {
            last.push_str(&format_attributes(node));
        }
        Ok(())
    }

    /// Formats the first output line of a query node: its operator or its term.
    fn format_node_heading(&self, node: &Node) -> String {
        let name = |field: &usize| excerpt(&self.index.schema.fields[*field].name);
        let text = match &node.condition {
            Condition::Everything => "<WILDCARD>",
            Condition::Nothing => "<empty>",
            Condition::And(_, Proximity { is_phrase: true, .. }) => "EXACT {",
            Condition::And(..) => "INTERSECT {",
            Condition::Or(_) => "UNION {",
            Condition::Not(_) => "NOT{",
            Condition::Optional(_) => "OPTIONAL{",
            Condition::Missing { field } => &format!("ISMISSING{{{}}}", name(field)),
            Condition::TermSet(probe) => match &self.query.probes[*probe] {
                TermSetQuery { tag_field: Some(field), .. } => &format!("TAG:@{} {{", name(field)),
                TermSetQuery { patterns, .. } if patterns.len() == 1 => &show_pattern(&patterns[0]),
                TermSetQuery { .. } => "UNION {",
            },
            Condition::Numeric { field, interval: Interval { low, high } } => {
                let [after, before] = [low, high].map(|bound| if bound.inclusive { "<=" } else { "<" });
                return format!("NUMERIC {{{:.6} {after} @{} {before} {:.6}}}", low.number, name(field), high.number);
            }
            Condition::Geo { field, circle } => {
                let Circle { centre: Point { longitude, latitude }, radius, unit, .. } = **circle;
                return format!("GEO {}:{{{longitude:.6},{latitude:.6} --> {radius:.6} {unit}}}", name(field));
            }
            Condition::Shape { clause, .. } => {
                return format!("GEOSHAPE{{{} {}}}", clause.relation as u8, String::from_utf8_lossy(&clause.text));
            }
            Condition::Near { clause, radius } => &format!(
                "VECTOR {{Vectors that are within {} distance radius from {}}}",
                format_significant(*radius, 6),
                self.format_vector_clause(clause)
            ),
        };
        self.format_field_mask(node.fields) + text
    }

    fn format_field_mask(&self, mask: FieldMask) -> String {
        let fields = self.index.schema.fields.iter().filter(|field| field.mask & mask != 0);
        match mask {
            FieldMask::MAX => String::new(),
            0 => "@NULL:".into(),
            _ => format!("@{}:", Vec::from_iter(fields.map(|field| excerpt(&field.name))).join("|")),
        }
    }

    fn format_vector_clause(&self, clause: &VectorClause) -> String {
        let (parameter, field) = (excerpt(&clause.parameter), excerpt(&self.index.schema.fields[clause.field].name));
        let yields = clause
            .yields
            .map(|name| format!(", yields distance as `{}`", excerpt(&self.query.distance_aliases()[name])));
        format!("`${parameter}` in vector index associated with field @{field}{}", yields.unwrap_or_default())
    }
}

fn show_pattern(pattern: &Pattern) -> String {
    let text = excerpt(&pattern.text);
    match pattern.kind {
        PatternKind::Exact if text.is_empty() => "\"\"".into(),
        PatternKind::Exact => text.into(),
        PatternKind::Prefix => format!("PREFIX{{{text}*}}"),
        PatternKind::Suffix => format!("SUFFIX{{*{text}}}"),
        PatternKind::Infix => format!("INFIX{{*{text}*}}"),
        PatternKind::Wildcard => format!("WILDCARD{{{text}}}"),
        PatternKind::Fuzzy(_) => format!("FUZZY{{{text}}}"),
    }
}

fn format_attributes(node: &Node) -> String {
    let Proximity { slop, in_order, .. } =
        if let Condition::And(_, proximity) = node.condition { proximity } else { Proximity::default() };
    let in_order = in_order == Some(true);
    let parts = [
        (node.weight != 1.0).then(|| format!(" $weight: {};", format_significant(node.weight, 6))),
        slop.map(|slop| format!(" $slop: {slop};")),
        (in_order || slop.is_some()).then(|| format!(" $inorder: {in_order};")),
    ];
    let list: String = parts.into_iter().flatten().collect();
    if list.is_empty() { list } else { format!(" => {{{list} }}") }
}
