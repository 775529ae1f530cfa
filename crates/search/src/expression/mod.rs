//! The expressions of APPLY and FILTER.

use crate::documents::{Budget, Document};
use crate::error::{Error, refuse};
use crate::schema::Schema;

#[derive(Clone, Debug)]
pub(crate) struct Filter;

impl Filter {
    pub(crate) fn parse(_: &[u8]) -> Result<Filter, Error> {
        refuse("FILTER is not supported")
    }

    pub(crate) fn accepts(&self, _: &Schema, _: Document<'_>, _: &dyn Budget) -> Result<bool, Error> {
        Ok(true)
    }
}
