//! Reads the arguments of a declaration, and refuses invalid values in RabbitMQ's words.

use super::Resource;
use super::names::{DEFAULT_EXCHANGE, parse_exchange_name};
use crate::codec::{Entry, Table, Value};
use crate::exception::Exception;
use quorate_types::TopicName;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The longest time in an argument that RabbitMQ accepts: ten years.
const DURATION_MS_MAX: i64 = 315_360_000_000;

/// The arguments of one queue or exchange. Each method returns `None` if the argument is missing, and fails with 406 if its
/// value is invalid.
#[derive(Clone, Copy)]
pub(super) struct ArgumentReader<'a> {
    pub(super) table: Table<'a>,
    pub(super) resource: Resource<'a>,
}

impl<'a> ArgumentReader<'a> {
    pub(super) fn flag(self, name: &str) -> Result<Option<bool>, Exception> {
        match self.table.entry(name) {
            None => Ok(None),
            Some(Entry { value: Value::Bool(is_set), .. }) => Ok(Some(is_set)),
            Some(other) => Err(self.wrong_type(name, other)),
        }
    }

    pub(super) fn string(self, name: &str) -> Result<Option<&'a [u8]>, Exception> {
        match self.table.entry(name) {
            None => Ok(None),
            Some(Entry { value: Value::String(bytes), .. }) => Ok(Some(bytes)),
            Some(other) => Err(self.wrong_type(name, other)),
        }
    }

    pub(super) fn integer(self, name: &str, allowed: RangeInclusive<i64>) -> Result<Option<i64>, Exception> {
        let Some(argument) = self.table.entry(name) else { return Ok(None) };
        let Value::Integer(number) = argument.value else { return Err(self.wrong_type(name, argument)) };

        let problem = match number {
            _ if allowed.contains(&number) => return Ok(Some(number)),
            0 => "value_zero",
            ..0 => "value_negative",
            _ => "value_too_large",
        };
        Err(self.invalid(name, format_args!("{{{problem},{number}}}")))
    }

    /// Reads a number of milliseconds, from 1 to ten years.
    pub(super) fn duration(self, name: &str) -> Result<Option<Duration>, Exception> {
        let millis = self.integer(name, 1..=DURATION_MS_MAX)?;

        Ok(millis.map(|millis| Duration::from_millis(millis.unsigned_abs())))
    }

    /// Reads a number of milliseconds, from 0 to ten years.
    pub(super) fn duration_or_zero(self, name: &str) -> Result<Option<Duration>, Exception> {
        let millis = self.integer(name, 0..=DURATION_MS_MAX)?;
        Ok(millis.map(|millis| Duration::from_millis(millis.unsigned_abs())))
    }

    /// Reads a number that is not negative.
    pub(super) fn count(self, name: &str) -> Result<Option<u64>, Exception> {
        Ok(self.integer(name, 0..=i64::MAX)?.map(i64::unsigned_abs))
    }

    /// Reads the name of an exchange, which is empty for the default exchange.
    pub(super) fn exchange(self, name: &str) -> Result<Option<TopicName>, Exception> {
        match self.string(name)? {
            None => Ok(None),
            Some(b"") => parse_exchange_name(DEFAULT_EXCHANGE.as_bytes()).map(Some),
            Some(name) => parse_exchange_name(name).map(Some),
        }
    }

    pub(super) fn invalid(self, name: &str, problem: impl Display) -> Exception {
        self.resource.invalid_argument(name, problem)
    }

    fn wrong_type(self, name: &str, argument: Entry<'_>) -> Exception {
        self.invalid(name, format_args!("{{unacceptable_type,{}}}", argument.type_name))
    }
}
