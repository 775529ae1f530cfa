//! [`Filter`]: the FILTER expression of FT.CREATE, which decides whether a document is indexed.

use super::{Expression, KEY_PROPERTY, Value, ValueRef};
use crate::budget::{Budget, ScopedBudget};
use crate::documents::Document;
use crate::documents::fields::FieldsToLoad;
use crate::error::Error;
use crate::schema::{DocumentType, FieldLocator, Schema};

#[derive(Clone, Debug)]
pub(crate) struct Filter(Expression);

impl Filter {
    pub(crate) fn parse(text: &[u8]) -> Result<Filter, Error> {
        Expression::parse(text).map(Filter)
    }

    /// Adds the document fields that [`Filter::accepts`] reads to `fields`.
    pub(crate) fn add_required_fields(&self, schema: &Schema, fields: &mut FieldsToLoad) {
        for name in self.0.properties.iter().filter(|name| *name != KEY_PROPERTY) {
            match schema.field(name) {
                Some(field) => field.locator.add_to_load_list(fields),
                None => FieldLocator::new(DocumentType::Hash, name).request_unparsed_value(fields),
            }
        }
    }

    /// Whether a document passes the index's FILTER expression. Returns false if the expression cannot be evaluated, for example because a
    /// field is missing.
    pub(crate) fn accepts(&self, schema: &Schema, document: Document<'_>, budget: &dyn Budget) -> Result<bool, Error> {
        let scope = ScopedBudget::new(budget);
        let mut values = Vec::new();
        for name in &self.0.properties {
            scope.spend(50 + name.len())?;
            let value = match schema.field(name) {
                _ if name == KEY_PROPERTY => Some(Value::from_text(document.key)),
                Some(field) => Value::from_document_field(&field.locator, document, 1, budget)?,
                None => Value::from_document_field(&FieldLocator::new(DocumentType::Hash, name), document, 1, budget)?,
            };
            values.push(value.map(|value| value.charge_to_budget(&scope)).transpose()?);
        }
        match self.0.evaluate(&|position| values[position].as_ref().map(ValueRef::Value), budget) {
            Ok(value) => Ok(value.is_true()),
            Err(Error::Refused(_) | Error::Unsupported(_)) => Ok(false),
            Err(Error::Stopped) => Err(Error::Stopped),
        }
    }
}
