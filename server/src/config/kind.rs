//! The type of each flag's value, which decides how the command line and the file are read.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Arg, CommandFactory};
use client::span;

use super::flags::Flags;
use super::number::{go_bool, go_int, go_uint};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A boolean, which means `true` when given without a value.
    Switch,
    Unsigned,
    Signed,
    /// An integer number of nanoseconds in the file.
    Duration,
    Text,
}

impl Kind {
    /// `None` if `name` is not one of [`Flags`].
    pub fn of_supported(name: &str) -> Option<Self> {
        static OURS: LazyLock<BTreeMap<String, Kind>> = LazyLock::new(|| {
            let entry = |arg: &Arg| Some((arg.get_long()?.to_owned(), Kind::of_arg(arg)));
            Flags::command().get_arguments().filter_map(entry).collect()
        });
        OURS.get(name).copied()
    }

    fn of_arg(arg: &Arg) -> Self {
        let kinds = [
            (TypeId::of::<bool>(), Self::Switch),
            (TypeId::of::<u16>(), Self::Unsigned),
            (TypeId::of::<u32>(), Self::Unsigned),
            (TypeId::of::<u64>(), Self::Unsigned),
            (TypeId::of::<i64>(), Self::Signed),
            (TypeId::of::<Duration>(), Self::Duration),
        ];
        let parsed = arg.get_value_parser().type_id();
        let found = kinds.iter().find(|(id, _)| parsed == *id);
        found.map_or(Self::Text, |(_, kind)| *kind)
    }

    /// Checks `value` as Go's `flag` package does. Equal values give equal text.
    pub fn normalize(self, value: &str) -> Result<String, String> {
        Ok(match self {
            Self::Switch => go_bool(value)?.to_string(),
            Self::Unsigned => go_uint::<u64>(value)?.to_string(),
            Self::Signed => go_int::<i64>(value)?.to_string(),
            Self::Duration => {
                let (sign, length) = value.strip_prefix('-').map_or((1, value), |it| (-1, it));
                (sign * span::parse(length)?.as_nanos() as i128).to_string()
            }
            Self::Text => value.to_owned(),
        })
    }
}
