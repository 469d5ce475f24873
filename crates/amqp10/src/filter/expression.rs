//! Filter expressions and their evaluation, in three-valued logic.

use super::budget::Budget;
use super::pattern::Pattern;
use super::scalar::{Arithmetic, Comparison, Scalar};
use crate::names::header;
use crate::{Elements, Sections, Value};

/// The priority of a message whose header has none.
const DEFAULT_PRIORITY: u8 = 4;
/// The steps of one operator, or of decoding one value.
const OPERATION_STEPS: usize = 16;

/// A condition on a message's header, properties and application properties.
#[derive(Debug)]
pub struct Condition(pub(super) Expression);

/// The result of evaluating a [`Condition`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verdict {
    /// Whether the condition is true, as opposed to false or unknown. An abandoned evaluation
    /// matches too: a client can discard a surplus message, but cannot notice a missing one.
    pub is_match: bool,
    /// The work that the evaluation took, so that the caller can yield in time.
    pub steps: usize,
}

/// A syntax tree. The limits on tokens and fields bound its depth.
#[derive(Debug)]
pub(super) enum Expression {
    Literal(Scalar<'static>),
    Field(Field),
    /// The current Unix time in milliseconds.
    Now,
    Binary(Operator, Box<[Self; 2]>),
    Not(Box<Self>),
    Like(Box<Self>, Pattern),
    In(Box<Self>, Vec<Self>),
    IsNull(Field),
    /// True unless the field is an application property that the message lacks.
    Exists(Field),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Operator {
    And,
    Or,
    Comparison(Comparison),
    Arithmetic(Arithmetic),
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Field {
    Priority,
    /// A position in the properties section.
    Property(usize),
    Application(String),
}

struct Evaluation<'a> {
    message: &'a Sections<'a>,
    now_ms: u64,
    budget: Budget,
}

impl Condition {
    /// Evaluates the condition for a message. `now_ms` is the value of `UTC()`.
    #[must_use]
    pub fn evaluate(&self, message: &Sections<'_>, now_ms: u64) -> Verdict {
        let mut evaluation = Evaluation {
            message,
            now_ms,
            budget: Budget::default(),
        };
        let is_true = evaluation.value(&self.0) == Scalar::Bool(true);
        Verdict {
            is_match: is_true || evaluation.budget.is_exhausted(),
            steps: evaluation.budget.spent,
        }
    }
}

impl Expression {
    pub(super) fn binary(self, operator: Operator, right: Self) -> Self {
        Self::Binary(operator, Box::new([self, right]))
    }

    pub(super) fn and(self, right: Self) -> Self {
        self.binary(Operator::And, right)
    }
}

impl<'a> Evaluation<'a> {
    fn value(&mut self, expression: &'a Expression) -> Scalar<'a> {
        self.try_value(expression).unwrap_or_default()
    }

    /// `None` is another form of [`Scalar::Unknown`].
    fn try_value(&mut self, expression: &'a Expression) -> Option<Scalar<'a>> {
        self.budget.spend(OPERATION_STEPS)?;
        Some(match expression {
            Expression::Literal(value) => value.borrowed(),
            Expression::Field(field) => self.field(field)?.into(),
            Expression::Now => Scalar::Integer(self.now_ms.into()),
            Expression::Binary(operator, operands) => self.binary(*operator, operands)?,
            Expression::Not(operand) => Scalar::Bool(!self.value(operand).as_bool()?),
            Expression::Like(subject, pattern) => {
                let subject = self.value(subject);
                Scalar::Bool(pattern.matches(subject.as_bytes()?, &mut self.budget)?)
            }
            Expression::In(subject, list) => Scalar::Bool(self.is_in(subject, list)?),
            Expression::IsNull(field) => {
                let value = Scalar::from(self.field(field).unwrap_or_default());
                Scalar::Bool(value == Scalar::Unknown)
            }
            Expression::Exists(field) => Scalar::Bool(self.field(field).is_some()),
        })
    }

    fn binary(&mut self, operator: Operator, operands: &'a [Expression; 2]) -> Option<Scalar<'a>> {
        let (left, right) = (self.value(&operands[0]), &operands[1]);
        Some(match operator {
            Operator::And => Scalar::Bool(self.connect(left.as_bool(), right, false)?),
            Operator::Or => Scalar::Bool(self.connect(left.as_bool(), right, true)?),
            Operator::Comparison(comparison) => {
                Scalar::Bool(self.compare(&left, comparison, right)?)
            }
            Operator::Arithmetic(arithmetic) => arithmetic.apply(&left, &self.value(right)),
        })
    }

    /// Evaluates `AND` or `OR`. An operand with the value `decisive` determines the result alone.
    fn connect(
        &mut self,
        left: Option<bool>,
        right: &'a Expression,
        decisive: bool,
    ) -> Option<bool> {
        if left == Some(decisive) || self.value(right).as_bool()? == decisive {
            return Some(decisive);
        }
        left
    }

    fn compare(
        &mut self,
        left: &Scalar<'_>,
        comparison: Comparison,
        right: &'a Expression,
    ) -> Option<bool> {
        let right = self.value(right);
        if let Some((left, right)) = left.as_bytes().zip(right.as_bytes()) {
            self.budget.spend(left.len().min(right.len()))?;
        }
        comparison.apply(left, &right)
    }

    /// As in RabbitMQ, only an unknown subject makes the result unknown.
    fn is_in(&mut self, subject: &'a Expression, list: &'a [Expression]) -> Option<bool> {
        let subject = self.value(subject);
        let is_equal = |item| self.compare(&subject, Comparison::Equal, item) == Some(true);
        (subject != Scalar::Unknown).then(|| list.iter().any(is_equal))
    }

    fn field(&mut self, field: &Field) -> Option<Value<'a>> {
        match field {
            Field::Priority => {
                let header = self.message.header.unwrap_or_default();
                let priority = self
                    .nth(header, header::PRIORITY)
                    .filter(|p| *p != Value::Null);
                Some(priority.unwrap_or(Value::Ubyte(DEFAULT_PRIORITY)))
            }
            Field::Property(position) => self.nth(self.message.properties, *position),
            Field::Application(name) => {
                for (key, value) in self.message.application_properties.pairs() {
                    self.budget.spend(key.scanned_len() + value.scanned_len())?;
                    let key = key.as_text();
                    let compared = key.map_or(0, <[u8]>::len).min(name.len());
                    self.budget.spend(2 * OPERATION_STEPS + compared)?;
                    if key == Some(name.as_bytes()) {
                        return Some(value);
                    }
                }
                None
            }
        }
    }

    /// Returns a field of a list. An omitted one is null.
    fn nth(&mut self, list: Elements<'a>, position: usize) -> Option<Value<'a>> {
        for (index, value) in list.iter().enumerate() {
            self.budget.spend(OPERATION_STEPS + value.scanned_len())?;
            if index == position {
                return Some(value);
            }
        }
        Some(Value::Null)
    }
}
