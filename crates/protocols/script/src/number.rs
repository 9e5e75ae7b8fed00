//! Parses and formats numbers as the C library does, to match `cjson`.

/// Formats a number with `digits` significant digits, like `printf("%.*g")`.
pub(crate) fn write(number: f64, digits: i32) -> String {
    let scientific = format!("{number:.*e}", digits as usize - 1);
    let (mantissa, exponent) = scientific
        .split_once('e')
        .expect("scientific notation has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent fits in an i32");
    let short = |digits: &str| match digits.split_once('.') {
        Some(_) => digits
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned(),
        None => digits.to_owned(),
    };
    if (-4..digits).contains(&exponent) {
        let decimals = digits - 1 - exponent;
        return short(&format!("{number:.*}", decimals as usize));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", short(mantissa), exponent.abs())
}

/// Parses the number at the start of `text`, like `strtod`. Returns its length and value.
pub(crate) fn read(text: &[u8]) -> Option<(usize, f64)> {
    let sign = text.iter().take(1).filter(|it| b"+-".contains(it)).count();
    let (length, number) = read_unsigned(&text[sign..])?;
    let number = if text[0] == b'-' { -number } else { number };
    Some((sign + length, number))
}

/// Returns whether `text` starts with a number that is valid in C but not in JSON.
pub(crate) fn is_invalid(text: &[u8]) -> bool {
    match text.strip_prefix(b"-").unwrap_or(text) {
        _ if text.starts_with(b"+") => true,
        [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
        text => begins(text, b"inf") || begins(text, b"nan"),
    }
}

fn read_unsigned(text: &[u8]) -> Option<(usize, f64)> {
    let words = [
        (&b"infinity"[..], f64::INFINITY),
        (b"inf", f64::INFINITY),
        (b"nan", f64::NAN),
    ];
    if let Some((word, number)) = words.into_iter().find(|(word, _)| begins(text, word)) {
        return Some((word.len(), number));
    }
    if begins(text, b"0x")
        && let Some((length, number)) = read_hexadecimal(&text[2..])
    {
        return Some((2 + length, number));
    }
    let is_digit = |it: u8| it.is_ascii_digit();
    let mantissa = mantissa(text, is_digit)?;
    let length = mantissa + exponent(&text[mantissa..], b'e').0;
    let digits = str::from_utf8(&text[..length]).ok()?;
    Some((length, digits.parse().ok()?))
}

fn read_hexadecimal(text: &[u8]) -> Option<(usize, f64)> {
    let length = mantissa(text, |it| it.is_ascii_hexdigit())?;
    let (mut number, mut is_fraction, mut power) = (0.0_f64, false, 0_i32);
    for &digit in &text[..length] {
        let Some(digit) = char::from(digit).to_digit(16) else {
            is_fraction = true;
            continue;
        };
        number = number * 16.0 + f64::from(digit);
        power = power.saturating_sub(if is_fraction { 4 } else { 0 });
    }
    let (more, explicit_power) = exponent(&text[length..], b'p');
    let power = power.saturating_add(explicit_power).clamp(-5_000, 5_000);
    // Scale in two steps, because the full power of two alone may underflow.
    let half = power / 2;
    let number = number * 2_f64.powi(half) * 2_f64.powi(power - half);
    Some((length + more, number))
}

/// Returns the length of the leading digits and optional point, or `None` if there is no digit.
fn mantissa(text: &[u8], is_digit: impl Fn(u8) -> bool) -> Option<usize> {
    let digits = |text: &[u8]| text.iter().take_while(|it| is_digit(**it)).count();
    let whole = digits(text);
    let fraction = match text.get(whole) {
        Some(b'.') => digits(&text[whole + 1..]),
        _ => return (whole > 0).then_some(whole),
    };
    (whole + fraction > 0).then_some(whole + 1 + fraction)
}

/// Parses an exponent that starts with `letter`. Returns its length and value, or zeros if absent.
fn exponent(text: &[u8], letter: u8) -> (usize, i32) {
    let [first, rest @ ..] = text else {
        return (0, 0);
    };
    let sign = rest.iter().take(1).filter(|it| b"+-".contains(it)).count();
    let digits = &rest[sign..];
    let count = digits.iter().take_while(|it| it.is_ascii_digit()).count();
    if !first.eq_ignore_ascii_case(&letter) || count == 0 {
        return (0, 0);
    }
    let value = digits[..count].iter().fold(0_i32, |value, digit| {
        value
            .saturating_mul(10)
            .saturating_add((digit - b'0').into())
    });
    let value = if rest[0] == b'-' { -value } else { value };
    (1 + sign + count, value)
}

fn begins(text: &[u8], word: &[u8]) -> bool {
    text.get(..word.len())
        .is_some_and(|it| it.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_numeric_prefix_is_parsed() {
        for (text, length, number) in [
            ("12", 2, 12.0),
            ("-1.5e3x", 6, -1_500.0),
            ("1e", 1, 1.0),
            ("1e+", 1, 1.0),
            (".5.", 2, 0.5),
            ("1.-", 2, 1.0),
            ("0x1F", 4, 31.0),
            ("0x.8p1 ", 6, 1.0),
            ("0xg", 1, 0.0),
            ("+Infinity", 9, f64::INFINITY),
            ("-info", 4, f64::NEG_INFINITY),
        ] {
            assert_eq!(read(text.as_bytes()), Some((length, number)), "{text}");
        }
        for text in ["", "-", ".", "e1", "x", "+-1"] {
            assert_eq!(read(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn numbers_are_formatted_like_printf_g() {
        for (number, digits, text) in [
            (0.1, 14, "0.1"),
            (1e14, 14, "1e+14"),
            (123_456.0, 3, "1.23e+05"),
            (0.000_012_3, 14, "1.23e-05"),
            (-2.0, 1, "-2"),
        ] {
            assert_eq!(write(number, digits), text);
        }
    }
}
