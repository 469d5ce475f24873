//! Descriptions of query parameters. Handlers read the values through `QueryParams`.

use super::schema::{self, SchemaFn};

/// A query parameter.
#[derive(Clone, Copy)]
pub(crate) struct Query {
    pub(crate) name: &'static str,
    pub(crate) schema: SchemaFn,
    pub(crate) description: &'static str,
}

impl Query {
    pub(crate) const fn new(
        name: &'static str,
        schema: SchemaFn,
        description: &'static str,
    ) -> Self {
        Self {
            name,
            schema,
            description,
        }
    }

    pub(crate) const fn flag(name: &'static str, description: &'static str) -> Self {
        Self::new(name, schema::boolean, description)
    }

    pub(crate) const fn text(name: &'static str, description: &'static str) -> Self {
        Self::new(name, schema::text, description)
    }
}

/// A kind of statistic for which a request can ask for samples, as in RabbitMQ.
#[derive(Clone, Copy)]
pub(crate) enum Samples {
    Lengths,
    MessageRates,
    DataRates,
}

impl Samples {
    pub(super) fn parameters(self) -> [Query; 2] {
        let (age, step) = match self {
            Self::Lengths => ("lengths_age", "lengths_incr"),
            Self::MessageRates => ("msg_rates_age", "msg_rates_incr"),
            Self::DataRates => ("data_rates_age", "data_rates_incr"),
        };
        let seconds = || schema::integer().with("minimum", 1);
        [
            Query::new(age, seconds, "Seconds that samples, avg and avg_rate cover"),
            Query::new(
                step,
                seconds,
                "Seconds between samples; at most 500 intervals",
            ),
        ]
    }
}
