//! Encodes the lines that consist of a type marker and a number, for requests and replies.

use bytes::BufMut;

/// Appends the header of a bulk string or aggregate with `number` bytes or elements.
pub(super) fn head(out: &mut impl BufMut, mark: u8, number: u64) {
    line(out, [mark], number);
}

/// Appends an integer.
pub(super) fn integer(out: &mut impl BufMut, number: i64) {
    if number < 0 {
        line(out, *b":-", number.unsigned_abs());
    } else {
        line(out, *b":", number.unsigned_abs());
    }
}

/// Appends a line. Formats by hand, because this is a load generator's most frequent write.
fn line<const MARKS: usize>(out: &mut impl BufMut, marks: [u8; MARKS], mut number: u64) {
    // Sized for the longest possible line, and filled from the end.
    let mut line = *b":-18446744073709551615\r\n";
    let mut at = line.len() - 2;
    loop {
        at -= 1;
        line[at] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            break;
        }
    }
    line[at - MARKS..at].copy_from_slice(&marks);
    out.put_slice(&line[at - MARKS..]);
}
