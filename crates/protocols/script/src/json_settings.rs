//! Settings of `cjson`. Each has a function: `cjson.encode_max_depth(10)` sets the value, and a
//! call without arguments returns it.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Value};

use self::Setting::{Number, Word};

/// Hard limit on nesting depth, regardless of the settings. It bounds stack usage.
const MAX_DEPTH: i32 = 1_000;

/// The encoding of NaN and infinities, which JSON does not support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InvalidNumbers {
    Refused,
    Written,
    Null,
}

/// Encoding and decoding options of one `cjson` table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonSettings {
    /// Nonzero if an excessively sparse array is encoded as an object instead of being rejected.
    converts_sparse: i32,
    /// Maximum ratio of an array's length to its number of values. 0 means no limit.
    sparse_ratio: i32,
    /// Arrays up to this length are never considered sparse.
    sparse_safe: i32,
    encode_depth: i32,
    decode_depth: i32,
    /// Significant digits of encoded numbers.
    precision: i32,
    /// Accepted for compatibility; has no effect.
    keeps_buffer: i32,
    encodes_invalid: i32,
    decodes_invalid: i32,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            converts_sparse: 0,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: MAX_DEPTH,
            decode_depth: MAX_DEPTH,
            precision: 14,
            keeps_buffer: 1,
            encodes_invalid: 0,
            decodes_invalid: 1,
        }
    }
}

/// A mutable setting with its allowed values.
pub(crate) enum Setting<'a> {
    /// An integer with its inclusive minimum and maximum.
    Number(&'a mut i32, i32, i32),
    /// An index into a list of words. `false` and `true` select the first two.
    Word(&'a mut i32, &'static [&'static str]),
}

const SWITCH: &[&str] = &["off", "on"];

/// A function that returns the settings of one Lua function, in argument order.
pub(crate) type SettingsAccessor = fn(&mut JsonSettings) -> Vec<Setting<'_>>;

/// The configuration functions of `cjson`, by name.
pub(crate) const FUNCTIONS: [(&str, SettingsAccessor); 7] = [
    ("encode_sparse_array", |it| {
        vec![
            Word(&mut it.converts_sparse, SWITCH),
            Number(&mut it.sparse_ratio, 0, i32::MAX),
            Number(&mut it.sparse_safe, 0, i32::MAX),
        ]
    }),
    ("encode_max_depth", |it| {
        vec![Number(&mut it.encode_depth, 1, i32::MAX)]
    }),
    ("decode_max_depth", |it| {
        vec![Number(&mut it.decode_depth, 1, i32::MAX)]
    }),
    ("encode_number_precision", |it| {
        vec![Number(&mut it.precision, 1, 14)]
    }),
    ("encode_keep_buffer", |it| {
        vec![Word(&mut it.keeps_buffer, SWITCH)]
    }),
    ("encode_invalid_numbers", |it| {
        vec![Word(&mut it.encodes_invalid, &["off", "on", "null"])]
    }),
    ("decode_invalid_numbers", |it| {
        vec![Word(&mut it.decodes_invalid, SWITCH)]
    }),
];

impl JsonSettings {
    /// Applies the non-nil `args` to the settings that `places` selects, and returns their values.
    pub(crate) fn set(
        &mut self,
        places: SettingsAccessor,
        lua: &Lua,
        args: &MultiValue,
    ) -> Result<MultiValue> {
        let settings = places(self);
        if args.len() > settings.len() {
            return Err(Error::runtime("found too many arguments"));
        }
        let args = args.iter().chain(std::iter::repeat(&Value::Nil));
        let set = settings.into_iter().zip(args);
        set.map(|(setting, arg)| setting.set(lua, arg)).collect()
    }

    /// Returns whether an array of `length` with `values` elements is excessively sparse.
    pub(crate) fn is_sparse(&self, length: i64, values: i64) -> bool {
        let ratio = i64::from(self.sparse_ratio);
        ratio > 0 && length > values.saturating_mul(ratio) && length > self.sparse_safe.into()
    }

    pub(crate) fn converts_sparse(&self) -> bool {
        self.converts_sparse != 0
    }

    pub(crate) fn encode_depth(&self) -> usize {
        self.encode_depth.min(MAX_DEPTH) as usize
    }

    pub(crate) fn decode_depth(&self) -> usize {
        self.decode_depth.min(MAX_DEPTH) as usize
    }

    pub(crate) fn precision(&self) -> i32 {
        self.precision
    }

    pub(crate) fn encodes_invalid(&self) -> InvalidNumbers {
        match self.encodes_invalid {
            0 => InvalidNumbers::Refused,
            1 => InvalidNumbers::Written,
            _ => InvalidNumbers::Null,
        }
    }

    pub(crate) fn decodes_invalid(&self) -> bool {
        self.decodes_invalid != 0
    }
}

impl Setting<'_> {
    fn set(self, lua: &Lua, arg: &Value) -> Result<Value> {
        match self {
            Number(number, least, most) => {
                if !arg.is_nil() {
                    let given = lua.coerce_number(arg.clone())?;
                    let given = given.ok_or(Error::runtime("number expected"))? as i64;
                    let given = i32::try_from(given).ok();
                    let given = given.filter(|given| (least..=most).contains(given));
                    let why = || format!("expected integer between {least} and {most}");
                    *number = given.ok_or_else(|| Error::runtime(why()))?;
                }
                Ok(Value::Integer((*number).into()))
            }
            Word(chosen, words) => {
                match arg {
                    Value::Nil => {}
                    Value::Boolean(arg) => *chosen = (*arg).into(),
                    Value::String(arg) => *chosen = word_index(words, arg)?,
                    _ => return Err(Error::runtime("string expected")),
                }
                match *chosen {
                    it @ (0 | 1) => Ok(Value::Boolean(it == 1)),
                    it => lua.create_string(words[it as usize]).map(Value::String),
                }
            }
        }
    }
}

/// Returns the index of `arg` in `words`.
fn word_index(words: &[&str], arg: &LuaString) -> Result<i32> {
    let place = (0..).zip(words).find(|(_, word)| *arg == **word);
    let place = place.ok_or_else(|| {
        let arg = arg.as_bytes();
        Error::runtime(format!("invalid option '{}'", arg.escape_ascii()))
    })?;
    Ok(place.0)
}
