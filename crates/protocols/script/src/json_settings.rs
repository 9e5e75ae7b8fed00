//! What can be set of `cjson`, by a function for each: `cjson.encode_max_depth(10)` sets it, and
//! without an argument tells what it is.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Value};

use self::Setting::{Number, Word};

/// How deep tables may be, whatever is set: there is so much stack.
const DEEPEST: i32 = 1_000;

/// What becomes of `nan` and the infinite numbers, which JSON does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InvalidNumbers {
    Refused,
    Written,
    Null,
}

/// How values become JSON, and the other way round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonSettings {
    /// Whether an array with too many gaps becomes an object; it is refused otherwise.
    converts_sparse: i32,
    /// An array may be so many times as long as it has values; 0 is as long as it likes.
    sparse_ratio: i32,
    /// Up to this length it may be so anyway.
    sparse_safe: i32,
    encode_depth: i32,
    decode_depth: i32,
    /// How many digits numbers have.
    precision: i32,
    /// Changes nothing here.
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
            encode_depth: DEEPEST,
            decode_depth: DEEPEST,
            precision: 14,
            keeps_buffer: 1,
            encodes_invalid: 0,
            decodes_invalid: 1,
        }
    }
}

/// What a function can set, with what it can be.
pub(crate) enum Setting<'a> {
    /// From the first number to the second.
    Number(&'a mut i32, i32, i32),
    /// One of these words, of which the first two are `false` and `true` as well.
    Word(&'a mut i32, &'static [&'static str]),
}

const SWITCH: &[&str] = &["off", "on"];

/// The settings of a function, in the order of its arguments.
pub(crate) type Places = fn(&mut JsonSettings) -> Vec<Setting<'_>>;

/// The functions.
pub(crate) const FUNCTIONS: [(&str, Places); 7] = [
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
    /// Sets what `args` tell of the settings of a function, and gives what these are then.
    pub(crate) fn set(
        &mut self,
        places: Places,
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

    /// Whether an array of this length with so many values in it has too many gaps.
    pub(crate) fn is_sparse(&self, length: i64, values: i64) -> bool {
        let ratio = i64::from(self.sparse_ratio);
        ratio > 0 && length > values.saturating_mul(ratio) && length > self.sparse_safe.into()
    }

    pub(crate) fn converts_sparse(&self) -> bool {
        self.converts_sparse != 0
    }

    pub(crate) fn encode_depth(&self) -> usize {
        self.encode_depth.min(DEEPEST) as usize
    }

    pub(crate) fn decode_depth(&self) -> usize {
        self.decode_depth.min(DEEPEST) as usize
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
                    let told = lua.coerce_number(arg.clone())?;
                    let told = told.ok_or(Error::runtime("number expected"))? as i64;
                    let told = i32::try_from(told).ok();
                    let told = told.filter(|told| (least..=most).contains(told));
                    let why = || format!("expected integer between {least} and {most}");
                    *number = told.ok_or_else(|| Error::runtime(why()))?;
                }
                Ok(Value::Integer((*number).into()))
            }
            Word(chosen, words) => {
                match arg {
                    Value::Nil => {}
                    Value::Boolean(arg) => *chosen = (*arg).into(),
                    Value::String(arg) => *chosen = place(words, arg)?,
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

/// Which of the words it is.
fn place(words: &[&str], arg: &LuaString) -> Result<i32> {
    let place = (0..).zip(words).find(|(_, word)| *arg == **word);
    let place = place.ok_or_else(|| {
        let arg = arg.as_bytes();
        Error::runtime(format!("invalid option '{}'", arg.escape_ascii()))
    })?;
    Ok(place.0)
}
